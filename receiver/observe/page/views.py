"""The pages: an overview, older events, and everything about one id."""

from __future__ import annotations

import asyncio
import time
from contextlib import asynccontextmanager
from datetime import UTC, datetime, timedelta
from functools import partial
from http import HTTPStatus
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from orbit.mysql.errors import DatabaseError
from orbit.page.charts import Bar, Chart, chart
from orbit.page.search import parse_search
from orbit.page.site import Content, Site
from orbit.page.words import moment
from orbit.protocol.errors import InvalidValue
from orbit.protocol.json.values import format_time, parse_id, parse_time
from orbit.terminal.shell import option
from receiver.inbox.body import body_of
from receiver.inbox.event_sql import INDEX
from receiver.inbox.queries import TooLarge
from receiver.observe.find import Told, by_key, failed_in_orbit, told_by
from receiver.observe.page.facts import FIND_S, ORBIT_EVERY_S, PERIOD, REFUSED, Day, Facts, answer_of
from receiver.observe.problems import STORING_S, problems

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable

    from orbit.page.access import Access
    from orbit.runtime.monitor import Address, Request
    from orbit.sdk import OrbitClient
    from receiver.inbox.queries import StoredEvent
    from receiver.observe.monitor import Monitor
    from receiver.observe.tally import Periods, Tally
    from receiver.settings import ConsumeSettings

PAGE: Final = 50


class Row(NamedTuple):
    """An event in a list."""

    stored: StoredEvent
    told: Told


@asynccontextmanager
async def page(
    access: Access, settings: ConsumeSettings, client: OrbitClient, monitor: Monitor
) -> AsyncIterator[Address]:
    """Serve the pages inside this context. Yields the address with its real port. Raises CannotListen."""
    facts = Facts(settings, client, monitor)
    try:
        async with Pages(facts, client).site(access).served() as bound:
            yield bound
    finally:
        await facts.close()


class Pages:
    """Fills the templates."""

    def __init__(self, facts: Facts, client: OrbitClient) -> None:
        self._client = client
        self._facts = facts

    def site(self, access: Access) -> Site:
        """Return the site with all pages."""
        searches = {"/events": partial(self._search, self.events), "/find": partial(self._search, self.find)}
        return Site("receiver.observe.page", {"/": self.overview, **searches}, access)

    async def _search(self, show: Callable[[Request], Awaitable[Content]], request: Request) -> Content:
        try:
            return await show(request)
        except InvalidValue as error:
            return self._content("wrong.html", HTTPStatus.BAD_REQUEST, reason=str(error))
        except TooLarge as error:
            return self._content("wrong.html", reason=str(error))
        except (DatabaseError, TimeoutError) as error:
            return self._content("wrong.html", reason=f"The database does not answer: {error}".rstrip(": "))

    async def overview(self, _: Request) -> Content:
        """Show what is wrong, what happens, and the newest events."""
        facts, tally = self._facts, self._facts.monitor.tally
        (checks, stored, backlog), reviews = await asyncio.gather(facts.read(), facts.reviews.get())
        known = None if isinstance(stored, str) else stored
        refused = [] if known is None else known.refused or []
        wrong = problems(
            checks,
            stored if isinstance(stored, str) else None,
            backlog,
            facts.settings.subscription_id,
            quarantined=len(refused) if len(refused) < REFUSED else await facts.monitor.quarantined() or REFUSED,
            missing=facts.monitor.loss.missing,
            gone=facts.monitor.loss.gone,
            doubt_s=facts.monitor.health.oldest_doubt_s,
            storing=time.time() - tally.last_stored < STORING_S,
            mistakes=() if known is None else known.mistakes,
            paused=known is not None and known.paused,
            outbox=None if known is None else known.unsent,
        )
        return self._content(
            "overview.html",
            problems=wrong,
            now=time.time(),
            asked_every_s=ORBIT_EVERY_S,
            counts=facts.monitor.consumer.counts,
            tally=tally,
            checks=checks,
            backlog=None if isinstance(backlog, str) else backlog,
            stored=known,
            reviews=reviews,
            charts=[
                _of_process("Last 15 minutes", tally, tally.quarter, begin="15 min ago", unit="15 s"),
                _of_inbox(known.day)
                if known is not None and known.day is not None
                else _of_process("Last 24 hours, since the start", tally, tally.day, begin="24 h ago", unit="15 min"),
            ],
            refused=refused,
            events=None if known is None or known.events is None else [_row(one) for one in known.events],
            index=INDEX,
            ids={
                "Receiver": facts.settings.consumer_name,
                "Queue": facts.settings.credentials.queue_id,
                "Subscription": facts.settings.subscription_id,
            },
        )

    async def events(self, request: Request) -> Content:
        """List the events before a position."""
        at = parse_time(request.query.get("at"), "at").replace(tzinfo=None)
        found = await self._facts.queries.older(at, parse_id(request.query.get("id"), "id"), PAGE + 1)
        rows = [_row(one) for one in found[:PAGE]]
        return self._content("events.html", events=rows, more=len(found) > PAGE, before=moment(at))

    async def find(self, request: Request) -> Content:
        """Show the task and the event with an id or a key. With `text`, also the result and the stored text."""
        queries = self._facts.queries
        key, as_id = parse_search(request.query.get("id", ""))
        wanted = as_id or key
        async with asyncio.timeout(FIND_S):
            view, event = await queries.view(wanted), await queries.event(wanted)
            refused = await self._facts.quarantine.about(as_id, key)
            last = [] if view is None else await queries.events([view.last_event_id])
            unsent = await self._facts.outbox.keyed(key)
            keyed = [] if view or event else await self._keyed(key, optional=bool(as_id or refused or unsent))
        asking = partial(failed_in_orbit, self._client, self._facts.settings.subscription_id, as_id, key)
        failed = [] if refused or event else await answer_of(asking(), FIND_S)
        if keyed:
            return self._content("keyed.html", key=key, events=keyed, refused=refused, failed=failed, outbox=unsent)
        return self._content(
            "found.html",
            HTTPStatus.OK if view or event or unsent else HTTPStatus.NOT_FOUND,
            id=wanted,
            view=view,
            about=told_by(last[0]) if last else Told(),
            arguments=as_id or option("--key", key),
            event=None if event is None else _row(event),
            body=None if event is None else body_of(event.event, event.sha256),
            text="text" in request.query,
            refused=refused,
            failed=failed,
            outbox=unsent,
        )

    async def _keyed(self, key: str, *, optional: bool) -> list[Row]:
        try:
            return [_row(one) for one in reversed(await by_key(self._facts.queries, self._client, key))]
        except TooLarge:
            if optional:  # it can be an id, or the quarantine knows it
                return []
            raise

    def _content(self, template: str, status: HTTPStatus = HTTPStatus.OK, **values: Any) -> Content:
        return Content(template, {"name": self._facts.settings.consumer_name, "position": position, **values}, status)


def position(event: StoredEvent) -> str:
    """Return the place of an event in the list, for the link to older ones."""
    return f"at={format_time(event.accepted_at)}&id={event.event_id}"


def _row(stored: StoredEvent) -> Row:
    return Row(stored, told_by(stored))


def _of_process(title: str, tally: Tally, periods: Periods, *, begin: str, unit: str) -> Chart:
    """Draw what this process has counted. The last period has only begun."""
    counts = periods.counts(time.monotonic(), tally.totals)
    now = datetime.now(UTC)
    first = now - timedelta(seconds=periods.length_s * len(counts))
    bars = [
        Bar(good, bad, f"{first + place * timedelta(seconds=periods.length_s):%H:%M:%S}")
        for place, (good, bad) in enumerate(counts)
    ]
    return chart(title, bars, begin=begin, unit=unit)


def _of_inbox(day: Day) -> Chart:
    """Draw what all receivers with this name have stored."""
    bars = [Bar(count or 0, 0, f"{day.begin + place * PERIOD:%H:%M}") for place, count in enumerate(day.counts)]
    title = "Last 24 hours, all receivers" + (" (still counting)" if None in day.counts else "")
    return chart(title, bars, begin="24 h ago", unit="15 min")

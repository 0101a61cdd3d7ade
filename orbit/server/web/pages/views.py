"""The pages: an overview, and everything about one id: a queue, a task or a subscription."""

from __future__ import annotations

import asyncio
import json
from contextlib import asynccontextmanager
from datetime import UTC, datetime, timedelta
from http import HTTPStatus
from importlib.metadata import version
from typing import TYPE_CHECKING, Any, Final

from orbit.mysql.errors import DatabaseError
from orbit.mysql.pool import LanePool
from orbit.page.search import parse_search
from orbit.page.site import Content, Site
from orbit.protocol.celery import ANNOUNCEMENTS, ID_LABEL, PAYLOAD_VERSION, spellings_of
from orbit.protocol.errors import InvalidValue
from orbit.protocol.events import frames as event_frames
from orbit.protocol.http.causes import readable
from orbit.protocol.http.tasks import TaskState
from orbit.protocol.json.values import format_time, parse_id, parse_key, parse_time
from orbit.protocol.worker import frames as worker_frames
from orbit.runtime.recent import CachedValue
from orbit.server.decide.queue_names import paused_in
from orbit.server.records import browse, causes, celery, uncommitted
from orbit.server.records.depths import MOST
from orbit.server.records.failures import read_failures
from orbit.server.records.keys import labels_of
from orbit.server.services.schedules.manage import of_queue
from orbit.server.services.tasks.celery import read_history
from orbit.server.web.pages import figures
from orbit.server.web.pages.problems import problems
from orbit.server.web.pages.timeline import DECISIONS, Attempt, end_of, lines

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable

    from orbit.mysql.dsn import DSN
    from orbit.mysql.statement import Statement
    from orbit.mysql.transaction import Transaction
    from orbit.page.access import Access
    from orbit.runtime.monitor import Address, Request
    from orbit.server.platform import Platform
    from orbit.server.records.depths import Depths


class Gone(Exception):
    """The row was removed after it was found."""


ANSWER_S: Final = 2.0
FIGURES_S: Final = 3.0
FIGURES_EVERY_S: Final = 10.0
"""The figures of the overview are read at most this often, however many people look at it."""
TASKS: Final = 50
SCHEDULES: Final = 50

_QUEUE: Final = (
    "name",
    "paused",
    "concurrency_limit",
    "start_limit",
    "start_window_ms",
    "retention_days",
    "paused_names",
)
_TASK: Final = (
    *("queue_id", "queue", "application", "handler", "handler_version", "state", "version", "attempt_count"),
    *("max_attempts", "recovery_safety", "effect_uncertain", "created_at", "updated_at", "available_at"),
    *("deadline_at", "cancel_requested_at", "retry_of", "payload_bytes", "result_bytes", "now", "key", "labels"),
    *("payload_version", "application_id"),
)
_SUBSCRIPTION: Final = (
    *("queue_id", "queue", "application", "event_types", "enabled", "window", "attempt_budget", "created_at"),
    *("receiver", "closed"),
)


@asynccontextmanager
async def page(
    access: Access, dsn: DSN, platform: Platform, depths: Callable[[], Awaitable[Depths | None]]
) -> AsyncIterator[Address]:
    """Serve the pages inside this context. Yields the address with its real port. Raises CannotListen."""
    # Connections of its own, so that people who look never take one from the clients.
    lanes = LanePool(dsn, 2, name="page", hosts=platform.pool.hosts)
    pages = Pages(platform, lanes, depths)
    try:
        async with pages.site().served(access) as bound:
            yield bound
    finally:
        await pages.close()
        await lanes.close()


class Pages:
    """Fills the templates. An `embedded` node leaves the verdict, causes and schedules to its parent's dashboard."""

    def __init__(
        self,
        platform: Platform,
        lanes: LanePool,
        depths: Callable[[], Awaitable[Depths | None]],
        *,
        embedded: bool = False,
    ) -> None:
        self._embedded = embedded
        self._platform = platform
        self._lanes = lanes
        self._depths = depths
        self._figures = CachedValue(self._read_figures, every_s=FIGURES_EVERY_S)

    async def close(self) -> None:
        """End a question to the database that is under way."""
        await self._figures.close()

    def site(self) -> Site:
        """Return the site with all pages."""
        views = {"/": self.overview, "/find": self.find}
        return Site("orbit.server.web.pages", views, embedded=self._embedded)

    async def overview(self, _: Request) -> Content:
        """Show what is wrong, what has ended, and what waits in all queues."""
        depths = await self._depths()
        tally = self._platform.tally
        return Content(
            "overview.html",
            {
                "problems": problems(depths, stalled=self._platform.pool.stalled),
                "depths": depths,
                **(await self._figures.get() if depths else {}),
                "queue_names": {queue.queue_id: queue.name for queue in depths.queues} if depths else {},
                "most": MOST,
                "workers": tally.sessions[worker_frames.SUBPROTOCOL],
                "consumers": tally.sessions[event_frames.SUBPROTOCOL],
                "requests": sum(tally.requests.values()),
                "failed": sum(
                    count for status, count in tally.requests.items() if status >= HTTPStatus.INTERNAL_SERVER_ERROR
                ),
                "node": self._platform.node,
                "version": version("result-inbox"),
            },
        )

    async def _read_figures(self) -> dict[str, Any]:
        """Read each part by itself, so that a slow one is None and the overview still shows the others."""
        depths = await self._depths()
        to_review = {queue.queue_id for queue in depths.queues if queue.to_review} if depths else set()

        async def read(work: Callable[[Transaction], Awaitable[dict[str, Any]]]) -> dict[str, Any] | None:
            try:
                return await self._lanes.read(work, budget_s=FIGURES_S)
            except DatabaseError:
                return None

        if self._embedded:
            return {"handlers": await read(figures.read_handlers)}
        found = await asyncio.gather(
            read(figures.read_handlers),
            read(figures.read_schedules),
            read(lambda tx: figures.read_causes(tx, to_review)),
        )
        return dict(zip(("handlers", "schedules", "causes"), found, strict=True))

    async def find(self, request: Request) -> Content:
        """Show what has this id or key."""
        try:
            key, wanted = parse_search(request.query.get("id", ""))
            return await self._lanes.read(lambda tx: self._found(tx, key, wanted, request), budget_s=ANSWER_S)
        except InvalidValue as error:
            return Content("wrong.html", {"reason": str(error)}, HTTPStatus.BAD_REQUEST)
        except Gone:
            reason = (
                "There is no task, event, queue or subscription with this id or key. Perhaps it was removed,"
                " or is still in the outbox."
            )
            return Content("wrong.html", {"reason": reason}, HTTPStatus.NOT_FOUND)
        except DatabaseError as error:
            return Content("wrong.html", {"reason": f"The database does not answer: {error}"})

    async def _found(self, tx: Transaction, key: str, wanted: str | None, request: Request) -> Content:
        found = None if wanted is None else await tx.fetch_one(browse.FIND, {"id": wanted})
        if wanted is None or found is None:
            keyed = await tx.fetch(browse.KEYED, {"key": key, "count": TASKS})
            if keyed:
                return Content("keyed.html", {"key": key, "tasks": keyed, **await _about_listed(tx, keyed)})
            for spelling in spellings_of(key):
                if runs := [
                    task.task_id for task in await celery.find(tx, spelling) if task.handler not in ANNOUNCEMENTS
                ]:
                    return await _task(tx, runs[0], runs[0], documents="text" in request.query)
            raise Gone
        kind, resource_id = found
        match kind:
            case "queue" if request.query.get("view") == "schedules":
                return await _schedules(tx, resource_id, request.query.get("after", ""))
            case "queue":
                return await self._queue(tx, resource_id, request)
            case "subscription":
                return await _subscription(tx, resource_id)
            case _:
                return await _task(tx, resource_id, wanted, documents="text" in request.query)

    async def _queue(self, tx: Transaction, queue_id: str, request: Request) -> Content:
        states = [state.value for state in TaskState if state == request.query.get("state", state)]
        if not states:
            raise InvalidValue("state", "is not a state of a task")
        at, task_id = datetime.now(UTC) + timedelta(days=1), ""
        if "at" in request.query:
            at, task_id = parse_time(request.query["at"], "at"), parse_id(request.query.get("before"), "before")
        given: dict[str, Any] = {
            "queue_id": queue_id,
            "states": states,
            "at": at.replace(tzinfo=None),
            "task_id": task_id,
        }
        rows = [
            (*row, application)
            for application_id, application in await tx.fetch(browse.APPLICATIONS, {"queue_id": queue_id})
            for row in await tx.fetch(browse.TASKS, {**given, "application_id": application_id, "count": TASKS + 1})
        ]
        rows.sort(key=lambda row: (row[3], row[0]), reverse=True)
        names = ("task_id", "handler", "state", "updated_at", "attempts", "application")
        tasks = [dict(zip(names, row, strict=True)) for row in rows[:TASKS]]
        state = states[0] if len(states) == 1 else None
        older = None
        if len(rows) > TASKS:
            last = tasks[-1]
            older = f"id={queue_id}&at={format_time(last['updated_at'])}&before={last['task_id']}"
            older += f"&state={state}" if state else ""
        queue = await _row(tx, browse.QUEUE, _QUEUE, queue_id)
        return Content(
            "queue.html",
            {
                "id": queue_id,
                "queue": queue,
                "paused_names": paused_in(queue["paused_names"]),
                "state": state,
                "states": [state.value for state in TaskState],
                "tasks": tasks,
                **await _about_listed(tx, rows[:TASKS]),
                "older": older,
                "newest": "at" not in request.query,
            },
        )


async def _about_listed(tx: Transaction, rows: list[tuple[Any, ...]]) -> dict[str, Any]:
    """Read what a list shows beside its rows, which begin with a task's id, handler and state."""
    handlers = {task_id: handler for task_id, handler, *_ in rows}
    succeeded = [task_id for task_id, _, state, *_ in rows if state == TaskState.SUCCEEDED]
    return {
        "endings": await causes.of_tasks(tx, list(handlers)),
        "uncommitted": await uncommitted.of_tasks(tx, succeeded),
        "names": await celery.names_of_tasks(tx, handlers),
    }


async def _schedules(tx: Transaction, queue_id: str, after: str) -> Content:
    found = await of_queue(tx, queue_id, after and parse_key(after, "after"), SCHEDULES + 1)
    if more := len(found) > SCHEDULES:
        # Applications can use the same name, and the next page begins after a name.
        found = [schedule for schedule in found if schedule.name != found[-1].name] or found
    queue = await _row(tx, browse.QUEUE, _QUEUE, queue_id)
    return Content(
        "schedules.html",
        {"id": queue_id, "queue": queue, "schedules": found, "after": found[-1].name if more else None},
    )


async def _task(tx: Transaction, task_id: str, wanted: str, *, documents: bool) -> Content:
    task = await _row(tx, browse.TASK, _TASK, task_id)
    attempts = [Attempt(*row) for row in reversed(await tx.fetch(browse.ATTEMPTS, {"id": task_id}))]
    endings = await causes.of_tasks(tx, [task_id])
    if not endings:
        raise Gone
    begin = attempts[0].leased_at if len(attempts) == browse.ATTEMPTS_MOST else task["created_at"]
    labels, is_celery, history = labels_of(task), task["payload_version"] == PAYLOAD_VERSION, None
    if is_celery and ID_LABEL in labels:
        history = await read_history(tx, labels.pop(ID_LABEL), task["queue_id"], task["application_id"], task_id)
    bodies = await uncommitted.of_tasks(tx, [task_id] if task["state"] == TaskState.SUCCEEDED else [])
    return Content(
        "task.html",
        {
            "id": task_id,
            "wanted": wanted,
            "task": task,
            "ending": endings[task_id],
            "causes": await causes.of_attempts(tx, task_id, browse.ATTEMPTS_MOST),
            "labels": labels,
            "is_celery": is_celery,
            "is_announcement": task["handler"] in ANNOUNCEMENTS,
            "history": history,
            "uncommitted": bodies.get(task_id),
            "lines": lines(attempts, begin, task["now"]),
            "begin": begin,
            "end": end_of(attempts, task["now"]),
            "decisions": DECISIONS,
            "readable": readable,
            "deliveries": await tx.fetch(browse.DELIVERIES_OF_TASK, {"id": task_id}),
            "changes": [
                (*entry, json.loads(details).get("by"))
                for *entry, details in await tx.fetch(browse.CHANGES, {"id": task_id})
            ],
            "documents": await tx.fetch_one(browse.DOCUMENTS, {"id": task_id}) if documents else None,
        },
    )


async def _subscription(tx: Transaction, subscription_id: str) -> Content:
    return Content(
        "subscription.html",
        {
            "id": subscription_id,
            "subscription": await _row(tx, browse.SUBSCRIPTION, _SUBSCRIPTION, subscription_id),
            "stuck": await tx.fetch(browse.STUCK, {"id": subscription_id}),
            "retries": await tx.fetch(browse.RETRIES, {"id": subscription_id}),
            "failures": await read_failures(tx, subscription_id),
            "readable": readable,
        },
    )


async def _row(tx: Transaction, statement: Statement, names: tuple[str, ...], identifier: str) -> dict[str, Any]:
    row = await tx.fetch_one(statement, {"id": identifier})
    if row is None:
        raise Gone
    return dict(zip(names, row, strict=True))

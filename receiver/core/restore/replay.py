"""Replay: read past events from Orbit, and store those that the inbox lacks as if they had just arrived.

Orbit first lists ids, so stored results never cross the network. Skipping stored events only saves work: the store
still recognises a duplicate, also if a receiver stores the event at the same moment. No position is kept; the next run
finds the rest.

Orbit lists events in the order in which it made their deliveries. A handler can depend on that order, as when one
result creates the row that the next one changes. So with a handler, there is one transaction at a time.

The handler has already seen an acknowledged event, even if a restore has undone its writes. A replay can also ask for
events that Orbit does not owe this receiver: *earlier* ones, from before the subscription was created, and those of its
gap. `receiver.core.restore.adoption` puts these on Orbit's record before they are stored.

The handler submits its follow-up tasks again, perhaps with other arguments. So such a task's result is only stored once
its row is committed and compared with Orbit; see `receiver.core.setup.lost_orders`.

`Replay.run` is a pipeline of two coroutines, so that the next events are downloaded while the last ones are stored.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict, deque
from contextlib import aclosing, asynccontextmanager, suppress
from dataclasses import dataclass
from functools import partial
from itertools import islice, takewhile, zip_longest
from operator import attrgetter
from typing import TYPE_CHECKING, Final, NamedTuple

from msgspec import UNSET
from msgspec.structs import replace

from orbit.mysql.connection.hosts import Hosts
from orbit.mysql.errors import NotCommitted
from orbit.mysql.pool import LanePool
from orbit.protocol.errors import InvalidJSON, InvalidValue
from orbit.protocol.events.event import Event
from orbit.protocol.http.replay import READ_MAX, ReplayEntry, ReplaySource
from orbit.protocol.json.values import format_time, parse_time
from orbit.protocol.receipts import claimed_in
from orbit.runtime import lease_clock
from orbit.runtime.logs import get_logger
from orbit.sdk import DeliveryState
from orbit.sdk.http.waiting import patiently
from receiver import features
from receiver.core.handler.call import Handler
from receiver.core.inbox.decision import Acknowledge, QueueTimeout
from receiver.core.inbox.entry import Entry
from receiver.core.inbox.outcome import EventRefused, Outcome
from receiver.core.inbox.queue import InboxQueue
from receiver.core.inbox.store import Store
from receiver.core.quarantine.refusal import RefusedEvent, UnparsedEvent
from receiver.core.quarantine.rows import Quarantine, QuarantineFull
from receiver.core.records.outbox.identity import RowName
from receiver.core.records.outbox.key_rows import read_states
from receiver.core.records.outbox.rows import CALL_TIMEOUT_S, Outbox
from receiver.core.records.outbox.states import RowState, is_derived
from receiver.core.records.quarantine import MAX_EVENTS
from receiver.core.restore.adoption import ADOPTED_SOURCES, RETRY_FOR_S, Adoption
from receiver.core.restore.deliveries import filter_by_state, find_retried
from receiver.core.restore.exemptions import read_exemptions
from receiver.core.setup.lost_orders import CAUSE_MISSING, FOR_OTHER_ARGUMENTS, ROW_LOST

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Iterator, Sequence
    from datetime import datetime

    from orbit.protocol.http.replay import ReplayPage
    from orbit.sdk import OrbitClient
    from receiver.core.restore.checks import ReplayCheck
    from receiver.core.settings import ConsumeSettings
    from receiver.core.setup.admission import Admission

FIRST_READ_SIZE: Final = 64
_LOOK_AHEAD: Final = 128
"""The number of keys that are looked up to find the end of a wave."""

_log: Final = get_logger("receiver.restore.replay")  # users' filters know this name


class ReplaySelection(NamedTuple):
    source: ReplaySource = ReplaySource.ACKNOWLEDGED
    since: datetime | None = None
    task_id: str | None = None


@dataclass(slots=True)
class ReplayCounts:
    """What a replay has found and done. `missing` counts the events that were to be stored.

    - `pruned` events were deleted from the inbox on purpose, and `discarded` ones were given up in the quarantine.
    - `gone` counts those that Orbit deleted or discarded during the replay. Orbit's retention has deleted tasks that
      finished up to `removed_until`.
    - `held_tasks` are those that the handler has submitted again, and that wait for an operator because Orbit is not
      known to have them. It also counts the tasks whose own rows are lost.
    - `changed_tasks` are all that wait for an operator because Orbit has them with other arguments.
    - `lost_rows` counts the refused results whose tasks' rows in the outbox are lost.
    """

    listed: int = 0
    missing: int = 0
    applied: int = 0
    stale: int = 0
    duplicate: int = 0
    pruned: int = 0
    discarded: int = 0
    refused: int = 0
    gone: int = 0
    removed_until: datetime | None = None
    held_tasks: int = 0
    changed_tasks: int = 0
    lost_rows: int = 0


class _ListedEvent(NamedTuple):
    entry: ReplayEntry
    event: Event


@asynccontextmanager
async def open_replay(client: OrbitClient, settings: ConsumeSettings, admission: Admission) -> AsyncIterator[Replay]:
    """Yield a Replay with its own connections, so that a receiver's deliveries do not wait behind it."""
    hosts = Hosts(settings.dsn.hosts, admit=admission.admit_connection)
    pool = partial(LanePool, settings.dsn, times=settings.lane_times, hosts=hosts, allowance=settings.allowance)
    for_store = admission.for_store
    handler = for_store["on_result"]
    async with (
        pool(settings.transactions, name="receiver-replay") as lanes,
        pool(1, name="receiver-replay-aside") as side_lanes,  # a slow handler can occupy all of `lanes`
        InboxQueue(
            Store(lanes, **for_store),
            settings.transactions,
            batch_size=settings.batch_size,
            budget_s=settings.call_timeout_s,
            sequential=handler is not None,
        ) as queue,
    ):
        yield Replay(client, settings, queue, side_lanes, admission, handler=handler)


class Replay:
    """Replays events of one subscription. A refused event goes into the quarantine, and the replay goes on.

    The methods raise OrbitError, NotCommitted and CommitUnconfirmed. Safe to cancel and to repeat.
    """

    def __init__(
        self,
        client: OrbitClient,
        settings: ConsumeSettings,
        queue: InboxQueue,
        side_lanes: LanePool,
        admission: Admission,
        *,
        handler: Handler | None,
    ) -> None:
        self._handler = handler
        self._client = client
        self._settings = settings
        self._checks: list[ReplayCheck] = []
        self._subscription_id = settings.subscription_id
        self._queue = queue
        self._side_lanes = side_lanes
        self._read_exemptions = partial(read_exemptions, side_lanes, settings.scope, admission.earlier_names)
        self._quarantine = Quarantine(side_lanes, **settings.scope)
        self._read_size = FIRST_READ_SIZE
        self.adoption = Adoption(client, settings.subscription_id)
        self._retried: set[str] = set()
        """The events whose discard in this database is outdated."""
        self.counts = ReplayCounts()
        self._outbox = Outbox(side_lanes, settings.credentials.queue_id)
        self.accepts_other_arguments = False
        """Whether the operator wants the results of tasks that Orbit has with other arguments than the outbox."""
        self._accepts_lost_rows = admission.accepts_lost_rows

    async def page(self, selection: ReplaySelection, after: str | None = None) -> ReplayPage:
        list_replay = partial(self._client.list_replay, self._subscription_id, **selection._asdict(), after=after)
        page = await patiently(list_replay, RETRY_FOR_S)
        if page.removed_until is not UNSET:
            self.counts.removed_until = parse_time(page.removed_until, "removed_until")
        return page

    async def run(
        self,
        selection: ReplaySelection,
        first: ReplayPage,
        *,
        dry_run: bool,
        progress: Callable[[int], None] = lambda _: None,
    ) -> None:
        """Replay from the `first` page on. The numbers passed to `progress` add up to about `first.total`."""
        held_before, self.counts.changed_tasks = self.counts.held_tasks, 0
        if not dry_run:
            await self._prepare_checks()
            # A receiver may store these results as soon as no others are missing, and that would hide their loss.
            await self._check_undelivered(selection, is_their_turn=False)
        prefetched: asyncio.Queue[list[tuple[ReplayEntry, str | None]] | None] = asyncio.Queue(1)

        async def fetch() -> None:
            page = first
            while True:
                entries, is_last = self.adoption.not_yet_replayed(selection.source, page.entries)
                missing = await self._find_missing(entries, selection.source, dry_run=dry_run)
                progress(page.examined if dry_run else max(0, page.examined - len(missing)))
                while missing and not dry_run:  # an answer of Orbit may only have room for the first few
                    texts = await self._fetch_texts([entry.event_id for entry in missing])
                    await prefetched.put(list(zip(missing, texts, strict=False)))
                    missing = missing[len(texts) :]
                if is_last or page.next is UNSET:
                    break
                page = await self.page(selection, page.next)
            await prefetched.put(None)

        async def store() -> None:
            while (batch := await prefetched.get()) is not None:
                await self._store_batch(batch, selection.source)
                progress(len(batch))

        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(fetch())
                group.create_task(store())
        except ExceptionGroup as errors:
            raise errors.exceptions[0] from None  # the first error has ended the other task
        if not dry_run:
            if self._accepts_lost_rows:
                await self._store_held()
            await self._check_undelivered(selection, is_their_turn=True)
            await self._quarantine.erase_failures(with_discarded=True)
        for feature in () if dry_run else features.installed():
            held, changed = await feature.after_replay(self._client, self._side_lanes)
            self.counts.held_tasks += held
            self.counts.changed_tasks += changed
        if self.accepts_other_arguments and not dry_run:
            await self._outbox.accept_other_arguments()  # also the tasks without a replayed result
            self.counts.changed_tasks = 0
            await self._request_retries(FOR_OTHER_ARGUMENTS, CAUSE_MISSING)
        if held := self.counts.held_tasks - held_before:
            _log.error("replayed tasks wait for a person", count=held, command="receiver status")

    async def _store_held(self) -> None:
        """Store the results without a row that Orbit still owes, and that the receivers have shown to the operator."""
        held = [entry for entry in await self._list_held() if not self.adoption.has_refused(entry)]
        while held:
            texts = await self._fetch_texts([entry.event_id for entry in held])
            await self._store_batch(list(zip(held, texts, strict=False)), ReplaySource.SUBSCRIBED)
            held = held[len(texts) :]

    async def _list_held(self) -> list[ReplayEntry]:
        entries = await self._quarantine.list_open(2 * MAX_EVENTS)  # the quarantine can exceed MAX_EVENTS a little
        return [
            ReplayEntry(
                event_id=entry.event_id, occurred_at=format_time(entry.first_seen_at), delivery_id=entry.delivery_id
            )
            for entry in sorted(entries, key=attrgetter("first_seen_at"))
            if entry.event_id and entry.detail in {ROW_LOST, CAUSE_MISSING}
        ]

    async def _request_retries(self, *reasons: str) -> None:
        """Have the receivers retry what they have refused for these reasons."""
        entries = await self._quarantine.list_open(2 * MAX_EVENTS)  # the quarantine can exceed MAX_EVENTS a little
        if delivery_ids := [entry.delivery_id for entry in entries if entry.detail in reasons]:
            await self._quarantine.request_retry(delivery_ids)

    async def _prepare_checks(self) -> None:
        self._checks = [
            check
            for feature in features.installed()
            if (check := await feature.replay_check(self._client, self._side_lanes, self._settings))
        ]

    async def _check_undelivered(self, selection: ReplaySelection, *, is_their_turn: bool) -> None:
        """Apply the features' checks to the results that Orbit has yet to deliver.

        `--missing` leaves those to the receivers, but a restore can have lost what their tasks have written.
        """
        if not self._checks or selection.source is not ReplaySource.ACKNOWLEDGED:
            return
        # While the receivers are stopped, a delivery only moves on to a later one of these states.
        for state in (DeliveryState.LEASED, DeliveryState.PENDING, DeliveryState.EXPIRED):
            list_page = partial(self._client.list_deliveries, self._subscription_id, state=state)
            page = await patiently(list_page, RETRY_FOR_S)
            while True:
                event_ids = [delivery.event_id for delivery in page.deliveries]
                await self._check_unread(event_ids, is_their_turn=is_their_turn)
                if page.next is UNSET:
                    break
                page = await patiently(partial(list_page, after=page.next), RETRY_FOR_S)

    async def _check_unread(self, event_ids: list[str], *, is_their_turn: bool) -> None:
        while event_ids:
            texts = await self._fetch_texts(event_ids)
            events = []
            for text in filter(None, texts):
                with suppress(InvalidJSON, InvalidValue):  # its receiver refuses it
                    events.append(Event.parse(text.encode()))
            await self._check(events, is_their_turn=is_their_turn, is_for_receivers=True)
            event_ids = event_ids[len(texts) :]

    async def _check(
        self, events: Sequence[Event], *, is_their_turn: bool = True, is_for_receivers: bool = False
    ) -> None:
        accepts = self._accepts_lost_rows and not is_for_receivers
        for check in self._checks:
            self.counts.held_tasks += await check(events, is_their_turn=is_their_turn, accepts_lost_rows=accepts)
            if self.accepts_other_arguments:
                await self._outbox.accept_other_arguments()

    async def _find_missing(
        self, entries: list[ReplayEntry], source: ReplaySource, *, dry_run: bool
    ) -> list[ReplayEntry]:
        """Count the entries, and return those to store. Unless it is a dry run, each then has a delivery."""
        exemptions = await self._read_exemptions([entry.event_id for entry in entries])
        self._retried |= await patiently(
            partial(find_retried, self._client, self._subscription_id, exemptions.discarded), RETRY_FOR_S
        )
        if source is ReplaySource.GAP:
            # A time does not show that a missed event was ever stored. The store refuses it, and an operator decides.
            exemptions = exemptions._replace(pruned_until=None)
        missing, owed = [], []
        for entry in entries:
            reason = exemptions.reason_for(entry.event_id, parse_time(entry.occurred_at, "occurred_at"))
            if reason is None or entry.event_id in self._retried:
                missing.append(entry)
            else:
                # Each reason is also the name of a counter.
                setattr(self.counts, reason, getattr(self.counts, reason) + 1)
            # No operator has discarded an event of the gap in Orbit, so a discard here is still to be finished there.
            if reason in {None, "duplicate"} or source is ReplaySource.GAP:
                owed.append(entry)
        self.counts.listed += len(entries)
        self.counts.missing += len(missing)
        if dry_run or source not in ADOPTED_SOURCES:
            return missing
        delivery_ids = await self.adoption.adopt(owed)
        await self.adoption.acknowledge([entry.event_id for entry in owed if entry.event_id in exemptions.stored])
        return [replace(entry, delivery_id=delivery_ids.get(entry.event_id, entry.delivery_id)) for entry in missing]

    async def _fetch_texts(self, event_ids: list[str]) -> list[str | None]:
        """Return the texts of as many of the first events as fit into one answer.

        An event that Orbit has deleted or discarded meanwhile has None.
        """
        ids = event_ids[: self._read_size]
        answer = await patiently(partial(self._client.read_events, self._subscription_id, ids), RETRY_FOR_S)
        # Orbit reads the size of every event that it is asked for, even of those that do not fit into its answer. So
        # the next request asks for about twice as many as have fitted.
        received = len(answer.texts)
        was_cut_short = received < len(ids)
        next_size = 2 * received if was_cut_short else max(self._read_size, 2 * received)
        self._read_size = min(READ_MAX, next_size)
        return answer.texts

    async def _store_batch(self, batch: list[tuple[ReplayEntry, str | None]], source: ReplaySource) -> None:
        events = []
        for entry, text in batch:
            if text is None:
                self.counts.gone += 1
                continue
            try:
                events.append(_ListedEvent(entry, Event.parse(text.encode())))
            except (InvalidJSON, InvalidValue) as error:
                await self._refuse(entry, UnparsedEvent(text), Outcome.INVALID, error)
        if self._handler is None:
            await self._check([listed.event for listed in events])
            # Unrelated tasks can be stored in parallel, in *waves* that follow each other.
            for wave in zip_longest(*_group_by_original_task(events)):
                await self._store_wave([listed for listed in wave if listed is not None])
        else:
            ordered = _order_versions(events)
            acknowledged = await self._find_acknowledged([listed.entry for listed in events], source)
            with self._handler.replaying(acknowledged):
                await self._store_in_order(ordered)
        if source is not ReplaySource.ACKNOWLEDGED:
            await self.adoption.acknowledge([listed.entry.event_id for listed in events])

    async def _store_in_order(self, events: list[_ListedEvent]) -> None:
        while events:
            size = await self._size_of_next_wave(events)
            wave, events = events[:size], events[size:]
            await self._check([listed.event for listed in wave])
            await self._store_wave(wave)

    async def _size_of_next_wave(self, events: list[_ListedEvent]) -> int:
        """A wave ends before a follow-up task whose row one of the wave's results may yet write or release.

        It also ends before a task that has written rows itself, because a check may write those again.
        """
        events = [events[0], *takewhile(lambda listed: claimed_in(listed.event.text) is None, events[1:])]
        keys = (_key_of_follow_up(listed.event) for listed in events)
        follow_ups = ((position, key) for position, key in enumerate(keys) if position and key)
        if not (ahead := dict(islice(follow_ups, _LOOK_AHEAD))):
            return len(events)
        read = partial(read_states, queue_id=self._settings.credentials.queue_id, keys=list(ahead.values()))
        states = await self._side_lanes.read(read, budget_s=CALL_TIMEOUT_S)
        for position, key in ahead.items():
            if states.get(key) in {None, RowState.BLOCKED, RowState.DISCARDED}:
                return position
        return max(ahead) if len(ahead) == _LOOK_AHEAD else len(events)

    async def _store_wave(self, events: list[_ListedEvent]) -> None:
        while events:
            events = await self._store_events(events)

    async def _find_acknowledged(self, entries: list[ReplayEntry], source: ReplaySource) -> set[str]:
        if source is ReplaySource.ACKNOWLEDGED:
            return {entry.event_id for entry in entries}
        event_of_delivery = {entry.delivery_id: entry.event_id for entry in entries if entry.delivery_id is not UNSET}
        find_acked = partial(
            filter_by_state, self._client, self._subscription_id, DeliveryState.ACKED, event_of_delivery
        )
        return {event_of_delivery[delivery_id] for delivery_id in await patiently(find_acked, RETRY_FOR_S)}

    async def _store_events(self, events: list[_ListedEvent]) -> list[_ListedEvent]:
        """Store or refuse events. Return the events that timed out in the queue, which must be tried again."""
        deadline = lease_clock.now() + RETRY_FOR_S
        timed_out: list[int] = []
        entries = [
            Entry(event=event, position=position, deadline=deadline) for position, (_, event) in enumerate(events)
        ]
        async with aclosing(self._queue.put(entries)) as decisions:
            async for decision, decided in decisions:
                decided_events = [events[entry.position] for entry in decided]
                if isinstance(decision, Acknowledge):
                    outcome = decision.applied.outcome
                    self.counts.duplicate += len(decided_events) * (outcome is Outcome.DUPLICATE)
                    self.counts.applied += len(decided_events) * (outcome is Outcome.APPLIED)
                    self.counts.stale += len(decided_events) * (outcome is Outcome.STALE)
                elif isinstance(decision.error, QueueTimeout):
                    timed_out += (entry.position for entry in decided)
                elif isinstance(decision.error, EventRefused) or decision.outcome is Outcome.INVALID:
                    for listed in decided_events:
                        await self._refuse(listed.entry, listed.event, decision.outcome, decision.error)
                else:
                    raise decision.error  # not the event's fault, as in an outage, so the replay ends
        return [events[position] for position in sorted(timed_out)]

    async def _refuse(
        self, entry: ReplayEntry, event: Event | UnparsedEvent, outcome: Outcome, error: Exception
    ) -> None:
        refused = RefusedEvent.from_error(
            entry.event_id if entry.delivery_id is UNSET else entry.delivery_id, event, outcome, error
        )
        self.counts.refused += 1
        self.counts.lost_rows += refused.detail == ROW_LOST
        self.adoption.note_refused(entry)
        kept = True
        try:
            await self._quarantine.keep(refused)
            if entry.event_id in self._retried:
                await self._quarantine.reopen(entry.event_id)
        except (QuarantineFull, NotCommitted):
            kept = False  # Orbit still has it, and the next replay finds it
        _log.error(
            "replayed event refused",
            outcome=str(outcome),
            event_id=entry.event_id,
            task_id=refused.task_id,
            reason=refused.detail,
            quarantined=kept,
        )


def _key_of_follow_up(event: Event) -> str | None:
    name = RowName.parse(event.outbox_row)
    return event.key if is_derived(event.key or "") or (name is not None and name.follows_result) else None


def _order_versions(events: list[_ListedEvent]) -> list[_ListedEvent]:
    """Keep the order of the list, but let the events of one task take their places in the order of their versions.

    Orbit can list a task's version 2 before its version 1, if version 1 occurred before the subscription was created
    and was only recorded later; see `Adoption`.
    """
    of_task: defaultdict[str, deque[_ListedEvent]] = defaultdict(deque)
    for listed in sorted(events, key=lambda listed: listed.event.task_version):
        of_task[listed.event.task_id].append(listed)
    return [of_task[listed.event.task_id].popleft() for listed in events]


def _group_by_original_task(events: list[_ListedEvent]) -> Iterator[list[_ListedEvent]]:
    """Group what must be stored in order: the events of one task and of its manual retries."""
    task_order: dict[str, int] = {}
    for _, event in events:
        task_order.setdefault(event.task_id, len(task_order))
    # Orbit's list need not be in the order of versions; see `_order_versions`.
    ordered = sorted(events, key=lambda listed: (task_order[listed.event.task_id], listed.event.task_version))
    first_task_of: dict[str, str] = {}
    groups: dict[str, list[_ListedEvent]] = {}
    for listed in ordered:
        # A retry of a retry joins the group of the first task.
        original = listed.event.retry_of or listed.event.task_id
        first_task = first_task_of.setdefault(listed.event.task_id, first_task_of.get(original, original))
        groups.setdefault(first_task, []).append(listed)
    return iter(groups.values())

"""Read and change the quarantine.

Each entry belongs to one delivery. It is *open* while it waits for an operator, *stored* once its event is in the
inbox, or *discarded*. No column says "stored": an entry counts as stored when the inbox has its event with the same
digest.
"""

from __future__ import annotations

import dataclasses
from datetime import UTC, datetime
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import msgspec

from orbit.protocol import marker
from orbit.protocol.errors import InvalidValue
from orbit.protocol.json.values import parse_any_time
from receiver.core.inbox.outcome import Outcome
from receiver.core.quarantine.failure import Failure
from receiver.core.quarantine.refusal import GIVEN_UP_SUFFIX, delivery_cause, read_identifiers, split_detail
from receiver.core.records import failures, quarantine, retries, view_sql
from receiver.core.records.access import LONG_AGO, RowReader, execute_each, keyset_pages
from receiver.core.records.old_requests import both_forms
from receiver.core.records.quarantine import MAX_EVENTS, QuarantineState

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Sequence

    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.mysql.statement import Parameter, Statement
    from orbit.mysql.transaction import Transaction
    from receiver.core.quarantine.refusal import RefusedEvent

CALL_S: Final = 5.0

_ERASED_TOGETHER: Final = 100


class QuarantineFull(Exception):
    """The limit is reached, and no row can be reused: each is open, or is the record of a discard."""

    def __str__(self) -> str:
        return f"the quarantine already has {MAX_EVENTS} events that wait for a person"


class RetryNote(NamedTuple):
    """When an operator has last asked for a retry, and how often the event had failed until then."""

    at: datetime
    failures: int


class QuarantineEntry(NamedTuple):
    """A quarantine row without the event's text. The fields are in the order in which they are printed.

    The `recorded_` fields describe the stored event with which the refused one conflicts. `key` and `handler` are the
    task's idempotency key and name. `times_seen` counts the refusals.

    `message` is the text of the task's exception. It can contain the user's data, so only a page that shows the task's
    arguments may show it.
    """

    delivery_id: str
    reason: Outcome
    state: QuarantineState
    times_seen: int
    last_seen_at: datetime
    event_id: str | None
    task_id: str | None
    detail: str
    first_seen_at: datetime
    event_sha256: str
    recorded_event_id: str | None
    recorded_sha256: str | None
    key: str | None
    handler: str | None
    message: str | None = None
    retry: RetryNote | None = None
    is_retry_requested: bool = False
    """Whether an operator has asked the workers to retry the event. This is also possible after a discard."""
    is_unknown_type: bool = False
    """Whether the process that has last refused the event had no function for its task."""

    @property
    def has_retry_failed(self) -> bool:
        """Whether the event was refused again after an operator's last retry."""
        return self.retry is not None and self.times_seen > self.retry.failures

    @property
    def is_retry_awaited(self) -> bool:
        """Whether an operator has asked for a retry, by a request or in Orbit, and no refusal has followed."""
        return self.is_retry_requested or (self.retry is not None and not self.has_retry_failed)

    @property
    def has_given_up(self) -> bool:
        return self.detail.endswith(GIVEN_UP_SUFFIX)

    @property
    def cause(self) -> str:
        return delivery_cause(self.reason, self.detail)


class Quarantine:
    """The refused events of one consumer and queue. All methods raise NotCommitted, and are safe to cancel.

    Those that write also raise CommitUnconfirmed. They can be repeated; `keep` then counts the event twice.
    """

    def __init__(self, lane: Lane | LanePool, *, consumer_name: str, queue_id: str) -> None:
        self.lane, self.queue_id = lane, queue_id
        self.scope = {"consumer_name": consumer_name, "queue_id": queue_id}
        self._rows = RowReader(lane, self.scope, CALL_S)
        self._fetch = self._rows.fetch

    async def keep(self, refused: RefusedEvent, *, even_if_full: bool = False) -> None:
        """Add an event, or count it if the same delivery was refused before. Raises QuarantineFull.

        This also stores its exception, and ends a request for its retry.
        """
        row_key = {**self.scope, "delivery_id": refused.delivery_id}
        record_refusal = retries.RECORD_UNKNOWN_TYPE if refused.is_unknown_type else retries.RECORD_REFUSAL

        async def work(tx: Transaction) -> None:
            async with both_forms(tx, self.scope, [refused.delivery_id]):
                await self._write_entry(tx, refused, even_if_full=even_if_full)
                await tx.execute(record_refusal, row_key)
            if (failure := refused.failure) is not None:
                texts = {"detail": refused.stored_detail, "message": failure.message, "traceback": failure.traceback}
                await tx.execute(failures.WRITE, {**row_key, **texts})

        await self.lane.run(work, budget_s=CALL_S)

    async def keep_again(self, entry: QuarantineEntry, refused: RefusedEvent) -> None:
        """Record why an operator's retry has failed. This ends a request, and a discarded event stays discarded."""
        # The suffix is the only record that the task has given up, so the new detail must keep it.
        if entry.has_given_up:
            refused = dataclasses.replace(refused, detail=f"{refused.detail}: {GIVEN_UP_SUFFIX}")
        await self.keep(refused, even_if_full=True)

    async def _write_entry(self, tx: Transaction, refused: RefusedEvent, *, even_if_full: bool) -> None:
        row_key = {**self.scope, "delivery_id": refused.delivery_id}
        recorded_event_id, recorded_sha256 = await self._find_conflicting_event(tx, refused)
        refusal_columns = {
            "reason": refused.reason.value,
            "detail": refused.stored_detail,
            "event_sha256": refused.sha256,
            "recorded_event_id": recorded_event_id,
            "recorded_sha256": recorded_sha256,
        }
        if (await tx.execute(quarantine.RECORD_REPEAT, {**row_key, **refusal_columns})).rowcount:
            return  # the delivery already has an entry with this very event, which is now updated
        is_full = not even_if_full and (await tx.fetch(quarantine.COUNT, self.scope))[0][0] >= MAX_EVENTS
        # The delivery can still have a row, with an event of another digest. ADD overwrites that, and needs no
        # room.
        if is_full and not await tx.fetch(quarantine.STATES, {**self.scope, "ids": [refused.delivery_id]}):
            # The account may not delete rows, so take over the row of an event that is stored by now.
            reusable = await tx.fetch_one(quarantine.FIND_REUSABLE, self.scope)
            if reusable is None:
                raise QuarantineFull
            move = {**self.scope, "delivery_id": reusable[0], "new_id": refused.delivery_id}
            await tx.together((quarantine.REUSE, move), (failures.REUSE, move), (retries.REUSE, move))
        event_columns = {"event_id": refused.event_id, "task_id": refused.task_id, "event": refused.text}
        await tx.together(
            (quarantine.ADD, {**row_key, **refusal_columns, **event_columns}), (retries.FORGET_NOTE, row_key)
        )

    async def _find_conflicting_event(self, tx: Transaction, refused: RefusedEvent) -> tuple[str | None, str | None]:
        if refused.reason is Outcome.VERSION_CONFLICT:
            row = await tx.fetch_one(view_sql.LAST_EVENTS, {**self.scope, "task_ids": [refused.task_id]})
            event_id, sha256 = row or (None, None)
            return event_id, sha256
        if refused.recorded_sha256 is None:
            return None, None
        return refused.event_id, refused.recorded_sha256

    async def list_entries(self) -> list[QuarantineEntry]:
        """Return the entries, the last seen first. Discarded ones come at the end, as far as the list has room."""
        # The query can also include an old discarded entry by its id. The empty `id` asks for none.
        return [_entry_from_row(row) for row in await self._fetch(quarantine.LIST, id="", most=2 * MAX_EVENTS)]

    async def list_open(self, most: int) -> list[QuarantineEntry]:
        """Return the entries that wait for an operator, the last seen first."""
        return [_entry_from_row(row) for row in await self._fetch(quarantine.WAITING, most=most)]

    async def search(self, any_id: str | None, key: str | None) -> list[QuarantineEntry]:
        """Return up to 20 entries with this delivery, event or task id, or this key, whose events are not stored."""
        # The task's idempotency key has no column, so it is searched for in the beginning of the event's JSON.
        key_as_json = f'"key":{msgspec.json.encode(key or "").decode()}'
        rows = await self._fetch(quarantine.SEARCH, id=any_id or "", member=key_as_json, most=20)
        return [_entry_from_row(row) for row in rows]

    async def discarded_event_ids(self) -> set[str]:
        return {event_id for (event_id,) in await self._fetch(quarantine.DISCARDED)}

    async def count_discarded(self, since: datetime) -> int:
        """Count the entries that were discarded since a time and are not stored, up to MAX_DISCARDED_COUNTED."""
        ((count,),) = await self._fetch(quarantine.COUNT_DISCARDED, since=since)
        return int(count)

    async def discarded_among(self, event_ids: Collection[str], budget_s: float = CALL_S) -> set[str]:
        """Return those of the events that are discarded and not stored."""
        reader = RowReader(self.lane, self.scope, budget_s)
        rows = await reader.fetch(quarantine.DISCARDED_AMONG, ids=list(event_ids))
        return {event_id for (event_id,) in rows}

    async def ever_discarded(self, event_ids: Collection[str]) -> set[str]:
        """Return those of the events that were discarded, even if they are stored by now."""
        return {event_id for (event_id,) in await self._fetch(quarantine.EVER_DISCARDED, ids=list(event_ids))}

    async def discarded_before(self, before: datetime, most: int) -> AsyncIterator[list[QuarantineEntry]]:
        """Yield the entries that were discarded before a time, the oldest first, in pages of `most`."""
        fetch = partial(self._fetch, quarantine.DISCARDED_BEFORE, before=before, most=most)
        async for rows in keyset_pages(fetch, at=LONG_AGO, after=""):
            yield [_entry_from_row(columns) for _discarded_at, *columns in rows]

    async def find_unstored(self, delivery_ids: Sequence[str]) -> list[QuarantineEntry]:
        """Return the entries of these deliveries, unless their events are stored."""
        rows = await self._fetch(quarantine.UNSTORED, ids=list(delivery_ids))
        return [_entry_from_row(row) for row in rows]

    async def list_discarded(
        self, after: tuple[datetime, str] | None, most: int, *, only_requested: bool
    ) -> list[tuple[datetime, QuarantineEntry]]:
        """Return a page of the discarded entries that are not stored, newest first, each with its `discarded_at`.

        `after` has that time and the delivery id of the last entry on the previous page.
        """
        at, delivery_id = after or (None, "")
        rows = await self._fetch(
            quarantine.LAST_DISCARDED, at=at, after=delivery_id, most=most, only_requested=only_requested
        )
        return [(discarded_at, _entry_from_row(columns)) for discarded_at, *columns in rows]

    async def read_abridged_events(self, delivery_ids: Sequence[str]) -> dict[str, str]:
        """Map these deliveries to the texts of their events. A large event lacks its result or its arguments."""
        rows = await self._fetch(quarantine.OUTLINES, ids=list(delivery_ids), mark=marker.KEY)
        return {delivery_id: event.decode(errors="replace") for delivery_id, event in rows}

    async def read(self, delivery_id: str) -> tuple[QuarantineEntry, str] | None:
        return (await self.read_all([delivery_id])).get(delivery_id)

    async def read_all(self, delivery_ids: Sequence[str]) -> dict[str, tuple[QuarantineEntry, str]]:
        """Map these deliveries to their entries and the texts of their events, each of which can have 512 KiB."""
        rows = await self._fetch(quarantine.READ, ids=list(delivery_ids))
        found = [(_entry_from_row(columns), text) for *columns, text in rows]
        return {entry.delivery_id: (entry, text) for entry, text in found}

    async def find_by_event(self, event_id: str) -> QuarantineEntry | None:
        """Return an entry of this event in any state, or None if there is none."""
        rows = await self._fetch(quarantine.OF_EVENT, event_id=event_id)
        return _entry_from_row(rows[0]) if rows else None

    async def read_failure(self, delivery_id: str) -> Failure | None:
        """Return the exception behind an entry's cause, or None if none is stored. Show it only on request."""
        rows = await self._fetch(failures.READ, delivery_id=delivery_id)
        return Failure(*rows[0]) if rows else None

    async def erase_failures_of(self, delivery_ids: Sequence[str]) -> None:
        """Erase the exceptions of those entries that are stored. A message is the user's data, and has done its job."""
        await self._erase_failures(await self._fetch(failures.REPAIRED_AMONG, ids=list(delivery_ids)))

    async def erase_failures(self, *, with_discarded: bool) -> None:
        """Do the same for all entries. Those that were once discarded can be too many for a periodic call."""
        while rows := await self._fetch(failures.REPAIRED, with_discarded=with_discarded, most=_ERASED_TOGETHER):
            await self._erase_failures(rows)

    async def _erase_failures(self, rows: Sequence[Sequence[Any]]) -> None:
        if rows:
            await self.lane.run(partial(execute_each, statement=failures.ERASE, rows=rows), budget_s=CALL_S)

    async def read_states(self, delivery_ids: Collection[str]) -> dict[str, QuarantineState]:
        return {
            delivery_id: QuarantineState(state)
            for delivery_id, state in await self._fetch(quarantine.STATES, ids=list(delivery_ids))
        }

    async def read_event_ids(self, delivery_ids: Collection[str]) -> dict[str, str]:
        """Map these deliveries to their events. An invalid event may have no id."""
        return dict(await self._fetch(quarantine.EVENT_IDS, ids=list(delivery_ids)))

    async def open_delivery_ids(self, *, budget_s: float = CALL_S) -> set[str]:
        rows = await RowReader(self.lane, self.scope, budget_s).fetch(quarantine.OPEN_IDS)
        return {quarantine.QuarantinedIds(*row).delivery_id for row in rows}

    async def open_ids_in_order(self) -> list[str]:
        """Return the open entries in the order in which their events occurred. Those without a valid time come last."""
        rows = await self._fetch(quarantine.OPEN_OCCURRED_AT)
        return [delivery_id for _, delivery_id in sorted((_time_in(text), delivery_id) for delivery_id, text in rows)]

    async def stored_ids(self) -> list[str]:
        """Return the entries whose events are stored, unless they were discarded before."""
        return [delivery_id for (delivery_id,) in await self._fetch(quarantine.STORED_IDS)]

    async def mark_discarded(
        self, tx: Transaction, delivery_ids: Collection[str], require_fence: Callable[[Transaction], None]
    ) -> None:
        """Mark events as not needed, and withdraw their retry requests. `repair.discards` also tells who waits.

        The fence must be read, because a failure on half-restored tables is no reason to give a result up.
        """
        require_fence(tx)
        chosen = {**self.scope, "ids": list(delivery_ids)}
        async with both_forms(tx, self.scope, delivery_ids):
            await tx.together((quarantine.DISCARD, chosen), (retries.END_REQUESTS, chosen))

    async def reopen(self, event_id: str) -> None:
        await self._execute(quarantine.REOPEN, event_id=event_id)

    async def request_retry(self, delivery_ids: Collection[str]) -> None:
        """Ask the workers to try these events once more. Repeating a pending request adds no further try."""
        await self._change_retries(retries.REQUEST, delivery_ids, pending=1)

    async def note_retry(self, delivery_ids: Collection[str]) -> None:
        """Record that an operator has asked for a retry which Orbit carries out."""
        await self._change_retries(retries.REQUEST, delivery_ids, pending=0)

    async def requested_retries(self) -> AsyncIterator[str]:
        """Yield the deliveries for which a retry is requested, unless a worker has taken the request."""
        async for page in self._rows.pages(retries.FREE_REQUESTS, MAX_EVENTS):
            for (delivery_id,) in page:
                yield delivery_id

    async def take_request(
        self, delivery_id: str, lease_s: int, check: Callable[[Transaction], Awaitable[object]]
    ) -> bool:
        """Claim a retry request for `lease_s`. Return False if another worker has it, or if it is no longer pending.

        `check` runs at the end of the transaction, and can refuse it.
        """

        async def work(tx: Transaction) -> bool:
            async with both_forms(tx, self.scope, [delivery_id]):
                taken = await tx.execute(
                    retries.TAKE_REQUEST, {**self.scope, "delivery_id": delivery_id, "lease_s": lease_s}
                )
            await check(tx)
            return bool(taken.rowcount)

        return await self.lane.run(work, budget_s=CALL_S)

    async def end_request(self, delivery_id: str) -> None:
        """Record that a request is carried out. After a refusal, `keep` does that."""
        await self._change_retries(retries.END_REQUESTS, [delivery_id])

    async def accept(self, delivery_id: str, sha256: str) -> None:
        """Replace an entry's digest with the digest of the event in the inbox, so that the entry counts as stored.

        The two only differ if the event was invalid when it arrived, and a newer receiver writes its text differently.
        """
        await self._execute(quarantine.SET_DIGEST, delivery_id=delivery_id, event_sha256=sha256)

    async def _change_retries(
        self, statement: Statement, delivery_ids: Collection[str], **parameters: Parameter
    ) -> None:
        async def work(tx: Transaction) -> None:
            async with both_forms(tx, self.scope, delivery_ids):
                await tx.execute(statement, {**self.scope, "ids": list(delivery_ids), **parameters})

        if delivery_ids:
            await self.lane.run(work, budget_s=CALL_S)

    async def _execute(self, statement: Statement, **parameters: str) -> None:
        await self.lane.run(lambda tx: tx.execute(statement, {**self.scope, **parameters}), budget_s=CALL_S)


def _time_in(text: str | None) -> datetime:
    try:
        return parse_any_time(text or "", "occurred_at")[0]
    except InvalidValue:
        return datetime.max.replace(tzinfo=UTC)


def _entry_from_row(row: Sequence[Any]) -> QuarantineEntry:
    """A row has the fields up to `recorded_sha256`, the start of the event's JSON, and the columns of its retry."""
    *columns, event_start, requested_at, refusals, pending, unknown_type = row
    *_, key, handler = read_identifiers(event_start.rstrip(",") + "}")
    entry = QuarantineEntry(*(*columns, key, handler))
    state = QuarantineState(entry.state)
    detail, message = split_detail(entry.detail)
    return entry._replace(
        state=state,
        reason=Outcome(entry.reason),
        detail=detail,
        message=message,
        retry=None if requested_at is None else RetryNote(requested_at, refusals),
        is_retry_requested=bool(pending) and state is not QuarantineState.STORED,
        is_unknown_type=bool(unknown_type),
    )

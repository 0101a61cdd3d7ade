"""The table of refused events, with its SQL.

An event counts as stored when the inbox has it with the same digest. So nothing has to be marked after it has arrived
again and was stored. The receiver's account cannot delete rows. When the table is full, a new event takes the row of an
event that is stored. The row of a discarded event is the record of that decision, so it stays and does not count.
Such rows can be many, so the queries skip them with the indexes `by_state` and `by_event`, if the table has these.

A row also holds a person's request that a worker tries its event again. An open row then has `times_seen = 0`. A
discarded row has the largest `discarded_at` instead. So it stays discarded for deliveries, replays and older releases,
no retention removes it, and `by_state` finds it among any number of others. The worker that takes a request sets
`last_seen_at` to the end of its lease. The next refusal ends the request, and so does a discard.
"""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from contextlib import suppress
from enum import StrEnum
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import msgspec

from orbit.mysql.statement import Statement
from orbit.protocol.errors import InvalidJSON, InvalidValue
from orbit.protocol.events.event import Event
from receiver.app import exactly_once
from receiver.flows import discards
from receiver.inbox.outcome import Outcome
from receiver.outbox.activity import note_write
from receiver.quarantine.notice import named_insert, notice_of
from receiver.quarantine.refusal import GIVEN_UP, cause_in, names_in, split_detail
from receiver.records import view_sql
from receiver.records.access import Rows, if_migrated, sql

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Mapping
    from datetime import datetime

    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.mysql.transaction import Transaction
    from receiver.quarantine.refusal import Refusal

MOST: Final = 1000
"""How many events are kept for each receiver name and queue. Each has at most 512 KiB.

Receivers that refuse events at the same time can exceed the limit by one each.
"""
CALL_S: Final = 5.0

MINE: Final = "FROM receiver_quarantine AS q WHERE $scope"
_ONE: Final = "WHERE $scope AND delivery_id = $delivery_id"
IS_STORED: Final = (
    "EXISTS (SELECT 1 FROM receiver_inbox AS i WHERE i.consumer_name = q.consumer_name AND i.queue_id = q.queue_id"
    " AND i.event_id = q.event_id AND i.event_sha256 = q.event_sha256)"
)
_WAITS: Final = f"{MINE} AND discarded_at IS NULL AND NOT {IS_STORED}"
_STATE: Final = f"IF({IS_STORED}, 'stored', IF(q.discarded_at IS NULL, 'open', 'discarded'))"
_REQUESTED_AT: Final = "TIMESTAMP '9999-12-31 00:00:00'"
_OPEN_REQUEST: Final = "discarded_at IS NULL AND times_seen = 0"
_DISCARDED_REQUEST: Final = f"discarded_at = {_REQUESTED_AT}"
_IS_REQUESTED: Final = f"({_OPEN_REQUEST} OR {_DISCARDED_REQUEST})"
_IS_FREE: Final = "last_seen_at <= UTC_TIMESTAMP(6)"
_DISCARDED_AGAIN: Final = (
    f"discarded_at = IF(receiver_quarantine.{_DISCARDED_REQUEST}, UTC_TIMESTAMP(6), receiver_quarantine.discarded_at)"
)
_NO_REQUEST: Final = "times_seen = GREATEST(times_seen, 1), last_seen_at = LEAST(last_seen_at, UTC_TIMESTAMP(6))"
# An older release leaves `times_seen = 0` when it discards a row.
_TIMES_SEEN: Final = f"IF({_IS_REQUESTED}, 0, GREATEST(q.times_seen, 1))"
# Members are sorted, so `handler` and `key` are in the beginning of the text, before all that contains the user's data.
_HEAD: Final = """SUBSTRING_INDEX(SUBSTRING_INDEX(LEFT(q.event, 2048), '"labels":', 1), '"occurred_at":', 1)"""
COLUMNS: Final = (
    f"q.delivery_id, q.reason, {_STATE}, {_TIMES_SEEN}, q.last_seen_at, q.event_id, q.task_id, q.detail,"
    f" q.first_seen_at, q.event_sha256, q.recorded_event_id, q.recorded_sha256, {_HEAD}"
)
# These are the rows that are not discarded, those that were discarded last, and those of one delivery or event.
_IDS: Final = "SELECT delivery_id AS id FROM receiver_quarantine WHERE $scope AND"
_RECENT: Final = (
    f"FROM ({_IDS} discarded_at IS NULL UNION {_IDS} delivery_id = $id UNION {_IDS} event_id = $id"
    f" UNION ({_IDS} discarded_at IS NOT NULL ORDER BY discarded_at DESC LIMIT {2 * MOST})) AS recent"
    " STRAIGHT_JOIN receiver_quarantine AS q ON delivery_id = id WHERE $scope"
)
_FIRST: Final = "ORDER BY discarded_at IS NOT NULL, last_seen_at DESC, delivery_id LIMIT $most"

_AGAIN: Final = sql(
    "UPDATE receiver_quarantine SET reason = $reason, detail = $detail, recorded_event_id = $recorded_event_id,"
    " recorded_sha256 = $recorded_sha256, times_seen = times_seen + 1, last_seen_at = UTC_TIMESTAMP(6),"
    f" {_DISCARDED_AGAIN} {_ONE} AND event_sha256 = $event_sha256"
)
_COUNT: Final = sql(f"SELECT COUNT(*) {MINE} AND discarded_at IS NULL")
_FINISHED: Final = sql(
    f"SELECT delivery_id {MINE} AND discarded_at IS NULL AND {IS_STORED} ORDER BY last_seen_at LIMIT 1"
)
_REUSE: Final = sql(
    f"UPDATE receiver_quarantine SET delivery_id = $new_id, times_seen = 0, first_seen_at = UTC_TIMESTAMP(6) {_ONE}"
)
_KEY: Final = ("consumer_name", "queue_id", "delivery_id")
_VALUES: Final = (
    "reason", "detail", "event_id", "task_id", "event", "event_sha256", "recorded_event_id", "recorded_sha256",
)  # fmt: skip
_ADD: Final = Statement(
    f"INSERT INTO receiver_quarantine ({', '.join((*_KEY, *_VALUES))}, times_seen, first_seen_at, last_seen_at)"
    f" VALUES ({', '.join(['%s'] * len((*_KEY, *_VALUES)))}, 1, UTC_TIMESTAMP(6), UTC_TIMESTAMP(6)) AS new"
    f" ON DUPLICATE KEY UPDATE {', '.join(f'{name} = new.{name}' for name in _VALUES)},"
    f" times_seen = receiver_quarantine.times_seen + 1, last_seen_at = new.last_seen_at, {_DISCARDED_AGAIN}",
    (*_KEY, *_VALUES),
)
_LIST: Final = sql(f"SELECT {COLUMNS} {_RECENT} {_FIRST}")
_WAITING: Final = sql(f"SELECT {COLUMNS} {_WAITS} {_FIRST}")
_ABOUT: Final = sql(
    f"SELECT {COLUMNS} {_RECENT} AND NOT {IS_STORED}"
    f" AND ($id IN (delivery_id, event_id, task_id) OR LOCATE($member, {_HEAD})) {_FIRST}"
)
_READ: Final = sql(f"SELECT {COLUMNS}, event FROM receiver_quarantine AS q {_ONE}")
_DISCARD: Final = sql(
    f"UPDATE receiver_quarantine SET {_NO_REQUEST},"
    f" discarded_at = IF(discarded_at < {_REQUESTED_AT}, discarded_at, UTC_TIMESTAMP(6))"
    " WHERE $scope AND delivery_id IN ($ids)"
)
_REQUEST: Final = sql(
    "UPDATE receiver_quarantine SET times_seen = IF(discarded_at IS NULL, 0, times_seen),"
    f" discarded_at = IF(discarded_at IS NULL, NULL, {_REQUESTED_AT}) WHERE $scope AND delivery_id IN ($ids)"
)
_REQUESTS: Final = sql(
    "SELECT /*+ INDEX(receiver_quarantine by_state) */ delivery_id FROM receiver_quarantine"
    f" WHERE $scope AND {_IS_REQUESTED} AND {_IS_FREE} AND delivery_id > $after ORDER BY delivery_id LIMIT $most"
)
_TAKE_REQUEST: Final = sql(
    "UPDATE receiver_quarantine SET last_seen_at = UTC_TIMESTAMP(6) + INTERVAL $lease_s SECOND"
    f" {_ONE} AND {_IS_REQUESTED} AND {_IS_FREE}"
)
_END_REQUEST: Final = sql(f"UPDATE receiver_quarantine SET {_NO_REQUEST}, {_DISCARDED_AGAIN} {_ONE}")
_BODY_MARK: Final = f'"{exactly_once.MARK}":'
_BODIES: Final = sql(f"SELECT delivery_id {_WAITS} AND delivery_id IN ($ids) AND LOCATE($mark, event)")
UNSTORED: Final = sql(f"SELECT /*+ INDEX(q PRIMARY) */ {COLUMNS} {MINE} AND delivery_id IN ($ids) AND NOT {IS_STORED}")
_STATES: Final = sql(f"SELECT delivery_id, {_STATE} {MINE} AND delivery_id IN ($ids)")
_ACCEPTED: Final = sql(f"UPDATE receiver_quarantine SET event_sha256 = $event_sha256 {_ONE}")
SCOPES: Final = sql("SELECT consumer_name, queue_id FROM receiver_quarantine GROUP BY consumer_name, queue_id")
OPEN_IDS: Final = sql(f"SELECT delivery_id, reason, event_id, task_id, recorded_event_id {_WAITS} ORDER BY delivery_id")
"""Find the ids of all events that wait for a person. There are about `MOST` at most."""
_DISCARDED: Final = sql(f"SELECT event_id {MINE} AND discarded_at IS NOT NULL")
_DISCARDED_AMONG: Final = sql(
    f"SELECT /*+ INDEX(q by_event) */ event_id {MINE} AND event_id IN ($ids) AND discarded_at IS NOT NULL"
    f" AND NOT {IS_STORED}"
)
_DISCARDED_BEFORE: Final = sql(
    f"SELECT discarded_at, {COLUMNS} {MINE} AND discarded_at >= $at AND (discarded_at > $at OR delivery_id > $after)"
    " AND discarded_at < $before ORDER BY discarded_at, delivery_id LIMIT $most"
)
FORGET: Final = sql("DELETE FROM receiver_quarantine WHERE $scope AND event_id IN ($ids) AND discarded_at IS NULL")


class QuarantineFull(Exception):
    """Every row has an event that waits for a person."""

    def __str__(self) -> str:
        return f"the quarantine already has {MOST} events that wait for a person"


class State(StrEnum):
    """What has become of a refused event."""

    OPEN = "open"
    """It waits for a person."""
    STORED = "stored"
    """It was accepted later. The inbox has it."""
    DISCARDED = "discarded"
    """A person has decided that it is not needed."""


class Entry(NamedTuple):
    """A quarantine row without the event's text. The fields are in the order in which they are printed.

    The `recorded_` fields describe the stored event with which the refused one conflicts. `times_seen` is 0 while a
    retry is requested. `message` is that of a `Refusal`: only a page that shows the task's arguments may show it.
    """

    delivery_id: str
    reason: Outcome
    state: State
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

    @property
    def is_retry_requested(self) -> bool:
        """Whether a worker will try the event again because a person has asked for it. It may be discarded."""
        return self.times_seen == 0 and self.state is not State.STORED

    @property
    def has_given_up(self) -> bool:
        """Whether the event is for a body that has failed for good by its own rules."""
        return self.detail.endswith(GIVEN_UP)

    @property
    def cause(self) -> str:
        """The cause of the last refusal, in the form that Orbit has for a delivery."""
        return cause_in(self.reason, self.detail)


class Quarantine:
    """The refused events of one consumer and queue. All methods raise NotCommitted, and are safe to cancel.

    Those that write also raise CommitUnconfirmed. They can be repeated; `keep` then counts the event twice.
    """

    def __init__(self, lane: Lane | LanePool, *, consumer_name: str, queue_id: str) -> None:
        self._lane = lane
        self._scope = {"consumer_name": consumer_name, "queue_id": queue_id}
        self._rows = Rows(lane, self._scope, CALL_S)
        self._fetch = self._rows.fetch

    async def keep(self, refused: Refusal, *, even_if_full: bool = False) -> None:
        """Add an event, or count it if the same delivery was refused before. Raises QuarantineFull."""
        key = {**self._scope, "delivery_id": refused.delivery_id}

        async def work(tx: Transaction) -> None:
            other = refused.event_id if refused.recorded_sha256 is not None else None, refused.recorded_sha256
            if refused.reason is Outcome.VERSION_CONFLICT:
                row = await tx.fetch_one(view_sql.LAST_EVENTS, {**self._scope, "task_ids": [refused.task_id]})
                other = (None, None) if row is None else (row[0], row[1])
            said = {
                "reason": refused.reason.value,
                "detail": refused.stored_detail,
                "event_sha256": refused.sha256,
                "recorded_event_id": other[0],
                "recorded_sha256": other[1],
            }
            if (await tx.execute(_AGAIN, {**key, **said})).rowcount:
                return
            full = not even_if_full and (await tx.fetch(_COUNT, self._scope))[0][0] >= MOST
            if full and await tx.fetch_one(_READ, key) is None:
                finished = await tx.fetch_one(_FINISHED, self._scope)
                if finished is None:
                    raise QuarantineFull
                await tx.execute(_REUSE, {**key, "delivery_id": finished[0], "new_id": refused.delivery_id})
            ids = {"event_id": refused.event_id, "task_id": refused.task_id}
            await tx.execute(_ADD, {**key, **said, **ids, "event": refused.text})

        await self._lane.run(work, budget_s=CALL_S)

    async def entries(self) -> list[Entry]:
        """Return the entries, the last seen first. Discarded ones come at the end, as far as the list has room."""
        return [entry_of(row) for row in await self._fetch(_LIST, id="", most=2 * MOST)]

    async def waiting(self, most: int) -> list[Entry]:
        """Return the entries that wait for a person, the last seen first."""
        return [entry_of(row) for row in await self._fetch(_WAITING, most=most)]

    async def about(self, an_id: str | None, key: str | None) -> list[Entry]:
        """Return up to 20 entries with this delivery, event or task id, or this key, whose events are not stored.

        Without the table, there are none.
        """
        member = f'"key":{msgspec.json.encode(key or "").decode()}'
        rows = await if_migrated(self._fetch(_ABOUT, id=an_id or "", member=member, most=20))
        return [entry_of(row) for row in rows or ()]

    async def discarded(self) -> set[str]:
        """Return the ids of the events that a person has discarded. Without the table, there are none."""
        return {event_id for (event_id,) in await if_migrated(self._fetch(_DISCARDED)) or ()}

    async def discarded_among(self, event_ids: Collection[str]) -> set[str]:
        """Return those of the events that are discarded and not stored. Without the table, there are none."""
        rows = await if_migrated(self._fetch(_DISCARDED_AMONG, ids=list(event_ids)))
        return {event_id for (event_id,) in rows or ()}

    async def discarded_before(self, before: datetime, most: int) -> AsyncIterator[list[Entry]]:
        """Yield the entries that were discarded before a time, the oldest first, in pages of `most`."""
        at, after = "1000-01-01", ""
        while rows := await self._fetch(_DISCARDED_BEFORE, at=at, after=after, before=before, most=most):
            yield [entry_of(row[1:]) for row in rows]
            at, after = rows[-1][:2]

    async def read(self, delivery_id: str) -> tuple[Entry, str] | None:
        """Return an entry with the text of its event, or None if there is none."""
        rows = await self._fetch(_READ, delivery_id=delivery_id)
        return (entry_of(rows[0][:-1]), rows[0][-1]) if rows else None

    async def states(self, delivery_ids: Collection[str]) -> dict[str, State]:
        """Return the states of those deliveries that have an entry."""
        return {one: State(state) for one, state in await self._fetch(_STATES, ids=list(delivery_ids))}

    async def open_ids(self, *, budget_s: float = CALL_S) -> set[str]:
        """Return the deliveries whose events wait for a person."""
        return {row[0] for row in await self._lane.read(lambda tx: tx.fetch(OPEN_IDS, self._scope), budget_s=budget_s)}

    async def discard(self, *delivery_ids: str) -> None:
        """Mark events as not needed, and end their requests. If one is for a body of Celery, announce its failure."""
        if not delivery_ids:
            return
        for (delivery_id,) in await self._fetch(_BODIES, ids=list(delivery_ids), mark=_BODY_MARK):
            if (found := await self.read(delivery_id)) is not None:  # one by one, because events can be large
                with suppress(InvalidJSON, InvalidValue):
                    await self.give_up(delivery_id, Event.parse(found[1].encode()))
        await self._change(_DISCARD, ids=list(delivery_ids))
        for entry in map(entry_of, await self._fetch(UNSTORED, ids=list(delivery_ids))):
            if entry.key and entry.task_id:
                await self._end_member(entry.key, entry.task_id)

    async def _end_member(self, key: str, task_id: str) -> None:
        """Each step has its own transaction, because the database or the account may lack its tables."""
        queue_id = self._scope["queue_id"]
        mark = partial(discards.mark, key=key, task_id=task_id, queue_id=queue_id)
        await if_migrated(self._lane.run(mark, budget_s=CALL_S))
        await if_migrated(self._lane.run(partial(discards.hurry, key=key, queue_id=queue_id), budget_s=CALL_S))

    async def give_up(self, delivery_id: str, event: Event, end: Mapping[str, object] | None = None) -> None:
        """Discard an event, and write its `notice_of` in the same transaction."""
        notice = notice_of(event, end)

        async def work(tx: Transaction) -> None:
            await tx.execute(_DISCARD, {**self._scope, "ids": [delivery_id]})
            if notice is not None:
                await tx.execute(named_insert(notice), notice)

        await self._lane.run(work, budget_s=CALL_S)
        note_write()

    async def request_retry(self, delivery_ids: Collection[str]) -> None:
        """Ask the workers to try these events once more. A request that is not carried out yet stays one request."""
        if delivery_ids:
            await self._change(_REQUEST, ids=list(delivery_ids))

    async def requests(self) -> AsyncIterator[str]:
        """Yield the deliveries for which a retry is requested, unless a worker has taken the request."""
        async for page in self._rows.pages(_REQUESTS, MOST):
            for (delivery_id,) in page:
                yield delivery_id

    async def take_request(
        self, delivery_id: str, lease_s: int, check: Callable[[Transaction], Awaitable[object]]
    ) -> bool:
        """Keep a request from other workers for a time. Return False if it is taken or over.

        `check` runs at the end of the transaction, and can refuse it.
        """

        async def work(tx: Transaction) -> bool:
            taken = await tx.execute(_TAKE_REQUEST, {**self._scope, "delivery_id": delivery_id, "lease_s": lease_s})
            await check(tx)
            return bool(taken.rowcount)

        return await self._lane.run(work, budget_s=CALL_S)

    async def end_request(self, delivery_id: str) -> None:
        """Record that a request is carried out. After a refusal, `keep` does that."""
        await self._change(_END_REQUEST, delivery_id=delivery_id)

    async def accept(self, delivery_id: str, sha256: str) -> None:
        """Replace an entry's digest with the digest of the event in the inbox, so that the entry counts as stored.

        The two only differ if the event was invalid when it arrived, and a newer receiver writes its text differently.
        """
        await self._change(_ACCEPTED, delivery_id=delivery_id, event_sha256=sha256)

    async def _change(self, statement: Statement, **given: str | list[str]) -> None:
        await self._lane.run(lambda tx: tx.execute(statement, {**self._scope, **given}), budget_s=CALL_S)


def entry_of(row: tuple[Any, ...]) -> Entry:
    """Return the entry with the values of `COLUMNS`."""
    *_, key, handler = names_in(row[-1].rstrip(",") + "}")
    entry = Entry._make((*row[:-1], key, handler, None))
    detail, message = split_detail(entry.detail)
    return entry._replace(state=State(entry.state), reason=Outcome(entry.reason), detail=detail, message=message)

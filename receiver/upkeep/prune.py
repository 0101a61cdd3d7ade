"""Remove the results of old events, or the rows of old tasks, while receivers write to the same tables.

Both work in small transactions in the order of the keys, as receivers do. After each, they pause as long as it took, so
that receivers have at least half of the database's time. If the process dies, what was committed is done, and the next
run does the rest.

Every transaction first takes a named lock. It belongs to the connection, so a connection that has it gets it again, and
another process never works at the same time.
"""

from __future__ import annotations

import asyncio
import time
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import msgspec

from orbit.mysql.errors import NotCommitted
from orbit.mysql.lane import Lane
from orbit.mysql.statement import Statement
from orbit.mysql.times import LaneTimes
from orbit.protocol.errors import InvalidValue
from orbit.protocol.json.values import parse_any_time
from receiver.inbox import state
from receiver.inbox.body import Body, body_of, without_result
from receiver.inbox.statements import IS_STORED
from receiver.upkeep.pruned import note_pruned
from receiver.upkeep.removal import OldEvent, OldView, removable

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable, Collection
    from datetime import datetime, timedelta
    from types import TracebackType
    from typing import Self

    from orbit.mysql.dsn import DSN
    from orbit.mysql.transaction import Asked, Transaction

PAGE: Final = 1000
BATCH: Final = 100
BATCH_BYTES: Final = 1024 * 1024
"""A transaction has at most so many events, and so much text unless it has only one."""

_TIMES: Final = LaneTimes(statement_s=60.0)
_TRIES: Final = 10
_PAUSE_S: Final = 1.0

_SCOPE: Final = ("consumer_name", "queue_id")
_WHERE: Final = " WHERE consumer_name = %s AND queue_id = %s"
_LOCK: Final = Statement("SELECT GET_LOCK(CONCAT('receiver-prune-', LEFT(SHA2(DATABASE(), 256), 32)), 0)")
_BEFORE: Final = Statement("SELECT UTC_TIMESTAMP(6) - INTERVAL %s SECOND", ("seconds",))


def _page(due: str) -> Statement:
    """Read a page of keys. Of events that are not due, only the time is read, and not the text."""
    return Statement(
        f"SELECT event_id, IF(accepted_at < %s AND {due}, LENGTH(event), NULL) FROM receiver_inbox{_WHERE}"  # noqa: S608 - constants
        f" AND event_id > %s ORDER BY event_id LIMIT {PAGE}",
        ("before", *_SCOPE, "after"),
    )


_ANY: Final = Statement(f"SELECT EXISTS (SELECT 1 FROM receiver_inbox{_WHERE})", _SCOPE)  # noqa: S608
_WITH_RESULT: Final = _page("INSTR(event, '\"result\":') > 0")
_OLD: Final = _page("TRUE")
_READ: Final = Statement(
    f"SELECT event_id, event, event_sha256 FROM receiver_inbox{_WHERE} AND event_id IN (%s)",  # noqa: S608
    (*_SCOPE, "event_ids"),
)
_SHORTEN: Final = Statement(
    f"UPDATE receiver_inbox SET event = %s{_WHERE} AND event_id = %s AND event_sha256 = %s",  # noqa: S608
    ("event", *_SCOPE, "event_id", "event_sha256"),
)
_LOCK_EVENTS: Final = Statement(
    f"SELECT event_id, event, applied FROM receiver_inbox{_WHERE} AND event_id IN (%s) ORDER BY event_id FOR UPDATE",  # noqa: S608
    (*_SCOPE, "event_ids"),
)
_LOCK_VIEWS: Final = Statement(
    f"SELECT task_id, last_event_id, applied_events, updated_at < %s FROM receiver_task_views{_WHERE}"  # noqa: S608
    " AND task_id IN (%s) ORDER BY task_id FOR UPDATE",
    ("before", *_SCOPE, "task_ids"),
)
_REMOVE_EVENTS: Final = Statement(
    f"DELETE FROM receiver_inbox{_WHERE} AND event_id IN (%s)",  # noqa: S608
    (*_SCOPE, "event_ids"),
)
_REMOVE_VIEWS: Final = Statement(
    f"DELETE FROM receiver_task_views{_WHERE} AND task_id IN (%s)",  # noqa: S608
    (*_SCOPE, "task_ids"),
)
_COUNT: Final = Statement(
    f"UPDATE receiver_task_views SET applied_events = %s{_WHERE} AND task_id = %s",  # noqa: S608
    ("applied_events", *_SCOPE, "task_id"),
)


_QUARANTINE: Final = Statement(
    "SELECT COUNT(*) FROM information_schema.TABLES WHERE TABLE_SCHEMA = DATABASE()"
    " AND TABLE_NAME = 'receiver_quarantine'"
)
_REFUSED: Final = Statement(
    f"SELECT event_id, recorded_event_id, task_id FROM receiver_quarantine AS q{_WHERE}"  # noqa: S608
    f" AND discarded_at IS NULL AND NOT {IS_STORED}",
    _SCOPE,
)
_FORGET_REFUSED: Final = Statement(
    f"DELETE FROM receiver_quarantine{_WHERE} AND event_id IN (%s) AND discarded_at IS NULL",  # noqa: S608
    (*_SCOPE, "event_ids"),
)


class PruneRefused(Exception):
    """Nothing can be removed now. The message says why."""


class Pruned(NamedTuple):
    """What was removed, or would be: the number of events and of views, and by how much the texts are shorter."""

    events: int = 0
    saved_bytes: int = 0
    views: int = 0

    def plus(self, other: Pruned) -> Pruned:
        """Return the sum."""
        return Pruned(*(one + another for one, another in zip(self, other, strict=True)))


class _TaskOf(msgspec.Struct):
    task_id: str
    occurred_at: str


_task_of: Final = msgspec.json.Decoder(_TaskOf)


class Pruner:
    """Removes what is old from the rows of one consumer and queue. Use it as a context.

    `progress` is called with the number of rows that were looked at. All methods raise PruneRefused, NotCommitted and
    CommitUnconfirmed. They are safe to cancel and to repeat.

    `state_dsn` is an account that may write `receiver_state`, because the one that deletes need not have INSERT.
    """

    def __init__(
        self,
        dsn: DSN,
        *,
        consumer_name: str,
        queue_id: str,
        progress: Callable[[int], object] = lambda _: None,
        state_dsn: DSN | None = None,
    ) -> None:
        self._lane = Lane(dsn, _TIMES, name="receiver-prune")
        self._state = Lane(state_dsn or dsn, _TIMES, name="receiver-prune-state")
        self._has_state = False
        self._scope = {"consumer_name": consumer_name, "queue_id": queue_id}
        self._progress = progress
        self._quarantine = 0  # an older receiver has no table for refused events

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await asyncio.gather(self._lane.close(), self._state.close())

    async def before(self, older_than: timedelta, horizon: datetime | None) -> datetime:
        """Return the time so long ago by the clock of the database, but not after `horizon`. Both are in UTC."""
        given = {"seconds": int(older_than.total_seconds())}
        ((before,),) = await self._lane.read(lambda tx: tx.fetch(_BEFORE, given), budget_s=_TIMES.statement_s)
        found: datetime = before
        return found if horizon is None else min(found, horizon.replace(tzinfo=None))

    async def has_events(self) -> bool:
        """Return whether the database has any events of this consumer and queue."""
        ((found,),) = await self._again(partial(self._fetch, _ANY))
        return bool(found)

    async def results(self, before: datetime, *, without: Collection[str], dry_run: bool) -> Pruned:
        """Remove the results of events that were stored before this time, except some events."""
        pruned = Pruned()
        async for event_ids in self._batches(_WITH_RESULT, before, without):
            work = partial(self._shorten, event_ids=event_ids, dry_run=dry_run)
            pruned = pruned.plus(await self._run(work, dry_run=dry_run))
        return pruned

    async def _shorten(self, tx: Transaction, event_ids: list[str], *, dry_run: bool) -> Pruned:
        done = Pruned()
        writes: list[Asked] = []
        for event_id, text, sha256 in await tx.fetch(_READ, {**self._scope, "event_ids": event_ids}):
            # A text that was changed stays as it is, so that `receiver verify` still finds it.
            shorter = without_result(text) if body_of(text, sha256) is Body.WHOLE else None
            if shorter is not None:
                key = {**self._scope, "event_id": event_id, "event_sha256": sha256}
                writes.append((_SHORTEN, {**key, "event": shorter}))
                done = done.plus(Pruned(1, len(text.encode()) - len(shorter.encode())))
        if writes and not dry_run:
            await tx.together(*writes)
        return done

    async def tasks(self, before: datetime, *, dry_run: bool) -> Pruned:
        """Remove all rows of tasks that have not changed since this time. The account needs the privilege DELETE.

        After a task with several events, another pass is needed. With `dry_run`, the number is that of the first pass.

        Tasks with a refused event that waits for a person stay, because that is compared with what is stored. Refused
        events that were stored later go with their task. Otherwise, they would seem to wait, and could be stored twice.
        """
        pruned = Pruned()
        ((self._quarantine,),) = await self._again(partial(self._fetch, _QUARANTINE))
        self._has_state = await self._again(partial(state.usable, self._state)) is None
        while True:
            found = Pruned()
            async for event_ids in self._batches(_OLD, before, ()):
                work = partial(self._remove, event_ids=event_ids, before=before, dry_run=dry_run)
                found = found.plus(await self._run(work, dry_run=dry_run))
            pruned = pruned.plus(found)
            if dry_run or not found.events:
                return pruned

    async def _remove(self, tx: Transaction, event_ids: list[str], before: datetime, *, dry_run: bool) -> Pruned:
        refused = await tx.fetch(_REFUSED, self._scope) if self._quarantine else []
        contested = {one for row in refused for one in row}
        events = []
        times: dict[str, datetime] = {}
        for event_id, text, applied in await tx.fetch(_LOCK_EVENTS, {**self._scope, "event_ids": event_ids}):
            try:
                said = _task_of.decode(text)
                event = OldEvent(event_id, said.task_id, bool(applied))
                times[event_id], _ = parse_any_time(said.occurred_at, "occurred_at")
            except (msgspec.MsgspecError, InvalidValue):
                continue  # no receiver has written this
            if contested.isdisjoint({event.event_id, event.task_id}):
                events.append(event)
        if not events:
            return Pruned()
        task_ids = sorted({event.task_id for event in events})
        rows = await tx.fetch(_LOCK_VIEWS, {**self._scope, "before": before, "task_ids": task_ids})
        removal = removable(events, {task_id: OldView(last, count, bool(old)) for task_id, last, count, old in rows})
        if not dry_run:
            if removal.events and self._has_state:
                # This commits first, so a replay never sees the rows gone without it.
                note = partial(note_pruned, scope=self._scope, until=max(times[one] for one in removal.events))
                await self._state.run(note, budget_s=_TIMES.statement_s)
            for task_id, count in removal.counts.items():
                await tx.execute(_COUNT, {**self._scope, "task_id": task_id, "applied_events": count})
            if removal.events:
                await tx.execute(_REMOVE_EVENTS, {**self._scope, "event_ids": removal.events})
                if self._quarantine:
                    await tx.execute(_FORGET_REFUSED, {**self._scope, "event_ids": removal.events})
            if removal.views:
                await tx.execute(_REMOVE_VIEWS, {**self._scope, "task_ids": removal.views})
        return Pruned(len(removal.events), 0, len(removal.views))

    async def _batches(self, page: Statement, before: datetime, without: Collection[str]) -> AsyncIterator[list[str]]:
        """Find events that are due, in groups for one transaction each."""
        after: str | None = ""
        while after is not None:
            rows = await self._again(partial(self._fetch, page, before=before, after=after))
            batch: list[str] = []
            size_bytes = 0
            for event_id, length in rows:
                if length is None or event_id in without:
                    continue
                if batch and (len(batch) == BATCH or size_bytes + length > BATCH_BYTES):
                    yield batch
                    batch, size_bytes = [], 0
                batch.append(event_id)
                size_bytes += length
            if batch:
                yield batch
            self._progress(len(rows))
            after = rows[-1][0] if len(rows) == PAGE else None

    async def _fetch(self, statement: Statement, **given: str | datetime) -> list[tuple[Any, ...]]:
        values = {name: value for name, value in {**self._scope, **given}.items() if name in statement.names}
        return await self._lane.read(lambda tx: tx.fetch(statement, values), budget_s=_TIMES.statement_s)

    async def _run(self, work: Callable[[Transaction], Awaitable[Pruned]], *, dry_run: bool) -> Pruned:
        async def locked(tx: Transaction) -> Pruned:
            if await tx.fetch(_LOCK) != [(1,)]:
                raise PruneRefused("another `receiver prune` of this database is running; wait until it has ended")
            return await work(tx)

        begun = time.monotonic()
        begin = self._lane.read if dry_run else self._lane.run
        done: Pruned = await self._again(lambda: begin(locked, budget_s=_TIMES.statement_s))
        await asyncio.sleep(min(time.monotonic() - begun, _PAUSE_S))
        return done

    async def _again(self, call: Callable[[], Awaitable[Any]]) -> Any:
        """Try again if the failure can pass, for example because a receiver had locked a row."""
        for _ in range(_TRIES - 1):
            try:
                return await call()
            except NotCommitted as error:
                if not error.kind.passes:
                    raise
            await asyncio.sleep(_PAUSE_S)
        return await call()

"""Remember which results were stored while no handler was set, until a handler has had them or they are given up.

A mark for each result would double the rows of a receiver that never has a handler. So `receiver_state` has *periods*
of the inbox's `accepted_at`. One is open while the receiver runs without a handler. Its ends are exact, because
`setup.admission` lets only one kind of process store at a time: a period is closed after the note that stops those
without a handler, and those with one store nothing while it is open.

The functions run in the caller's transaction. Those that write lock `SINCE_NOTE` first.
"""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from datetime import UTC, datetime
from typing import TYPE_CHECKING, Final

import msgspec

from receiver.core.records import state
from receiver.core.records.access import NOW, sql
from receiver.core.records.schema import TASK_OF_EVENT

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit.mysql.transaction import BoundStatement, Transaction

SINCE_NOTE: Final = "unhandled_since"
"""Names the beginning of the open period. It is empty if there is none."""
_REMAINING_NOTE: Final = "unhandled"
DEMO_TASK: Final = "receiver.demo"
"""The name of the task of `receiver demo`, whose result is for no handler."""

_IS_DEMO: Final = f"JSON_VALUE(IF(JSON_VALID(event), event, NULL), '$.handler') <=> '{DEMO_TASK}'"
_IN_PERIOD: Final = (
    "FROM receiver_inbox WHERE $scope AND accepted_at >= $at AND (accepted_at > $at OR event_id > $after)"
    f" AND accepted_at < $until AND applied = 1 AND NOT {_IS_DEMO}"
)
_HANDLER_REMOVED_AT: Final = sql(
    "SELECT updated_at FROM receiver_state WHERE $scope AND name = 'configured_handler' AND value = ''"
)
_COUNT: Final = sql(f"SELECT COUNT(*) FROM (SELECT 1 {_IN_PERIOD} LIMIT $most) AS found")
PAGE: Final = sql(
    f"SELECT accepted_at, event_id {_IN_PERIOD} ORDER BY accepted_at, event_id LIMIT $most LOCK IN SHARE MODE"
)
"""The lock waits for the last transactions of a process without a handler."""
DEMOS_AMONG: Final = sql(
    "SELECT event_id FROM receiver_inbox FORCE INDEX (PRIMARY) WHERE consumer_name IN ($names) AND queue_id = $queue_id"
    f" AND event_id IN ($event_ids) AND {_IS_DEMO}"
)
LOCK_VIEWS: Final = sql(
    "SELECT applied_events FROM receiver_task_views FORCE INDEX (PRIMARY)"
    " WHERE consumer_name IN ($names) AND queue_id = $queue_id AND task_id = $task_id FOR UPDATE"
)
OF_TASK: Final = sql(
    f"SELECT consumer_name, accepted_at, event FROM receiver_inbox WHERE {TASK_OF_EVENT} = $task_id"
    " AND consumer_name IN ($names) AND queue_id = $queue_id AND applied = 1"
)


class Period(msgspec.Struct):
    """The results that were stored before `until`, and after the one with the time `at` and the id `after`."""

    at: datetime
    until: datetime
    after: str = ""

    def has(self, accepted_at: datetime, event_id: str) -> bool:
        return (self.at, self.after) < (accepted_at, event_id) and accepted_at < self.until


class Remaining(msgspec.Struct):
    """What a handler has yet to get: the results of the `periods`, and the events for which it has `failed`.

    `failed_since` is when the first of those was stored.
    """

    periods: list[Period] = []
    failed: list[str] = []
    failed_since: datetime | None = None

    @property
    def since(self) -> datetime:
        """A time before all the results. There must be some."""
        return ((self.failed and self.failed_since) or self.periods[0].at).replace(tzinfo=UTC)

    def has(self, accepted_at: datetime, event_id: str) -> bool:
        return event_id in self.failed or any(period.has(accepted_at, event_id) for period in self.periods)

    def take(self, accepted_at: datetime, event_id: str, *, has_failed: bool) -> bool:
        """Remove a failed result, or the next one of its period, unless it `has_failed`. Return whether it was here."""
        if event_id in self.failed:
            if not has_failed:
                self.failed.remove(event_id)
            return True
        period = next((period for period in self.periods if period.has(accepted_at, event_id)), None)
        if period is None:
            return False
        period.at, period.after = accepted_at, event_id
        if has_failed:
            self.failed_since = self.failed_since if self.failed else accepted_at
            self.failed.append(event_id)
        return True


async def is_noted(tx: Transaction, scope: Mapping[str, str], *, has_handler: bool) -> bool:
    """Whether `note_binding` has nothing to change, as at most starts."""
    if has_handler:
        return await _read_since(tx, scope) is None
    return bool(await state.read(tx, scope, SINCE_NOTE))


async def note_binding(tx: Transaction, scope: Mapping[str, str], *, has_handler: bool) -> None:
    """Open or close the period, before a process stores results. Repeating this changes nothing."""
    since = await _lock_since(tx, scope)
    ((now,),) = await tx.fetch(NOW)
    if since and has_handler:
        remaining = await read_closed(tx, scope)
        remaining.periods.append(Period(since, now))
        await write_closed(tx, scope, remaining)
    await state.write(tx, scope, SINCE_NOTE, "" if has_handler else (since or now).isoformat())


async def read_remaining(tx: Transaction, scope: Mapping[str, str]) -> Remaining:
    """Like `read_closed`, but with the open period up to now."""
    since = await _read_since(tx, scope)
    remaining = await read_closed(tx, scope)
    if since:
        ((now,),) = await tx.fetch(NOW)
        remaining.periods.append(Period(since, now))
    return remaining


async def count(tx: Transaction, scope: Mapping[str, str], remaining: Remaining, most: int) -> int:
    """Count the results, but no more than `most` in a period."""
    found = len(remaining.failed)
    for period in remaining.periods:
        found += (await tx.fetch(_COUNT, {**scope, **msgspec.structs.asdict(period), "most": most}))[0][0]
    return found


async def give_up(tx: Transaction, scope: Mapping[str, str]) -> None:
    since = await _lock_since(tx, scope)
    ((now,),) = await tx.fetch(NOW)
    await state.write(tx, scope, SINCE_NOTE, now.isoformat() if since else "")
    await write_closed(tx, scope, Remaining())


async def lock_closed(tx: Transaction, scope: Mapping[str, str]) -> Remaining:
    await state.setdefault(tx, scope, SINCE_NOTE, "")
    return await read_closed(tx, scope)


async def read_closed(tx: Transaction, scope: Mapping[str, str]) -> Remaining:
    return msgspec.json.decode(await state.read(tx, scope, _REMAINING_NOTE) or "{}", type=Remaining)


async def write_closed(tx: Transaction, scope: Mapping[str, str], remaining: Remaining) -> None:
    await state.write(tx, scope, _REMAINING_NOTE, msgspec.json.encode(remaining).decode())


def witness_of(scope: Mapping[str, str]) -> BoundStatement:
    return state.witness_of(scope, _REMAINING_NOTE)


async def _read_since(tx: Transaction, scope: Mapping[str, str]) -> datetime | None:
    """Return the beginning of the open period, if there is one."""
    if (text := await state.read(tx, scope, SINCE_NOTE)) is not None:
        return _time(text)
    # Releases up to 0.13.0 have stored no periods, but they have noted a start without the earlier handler.
    row = await tx.fetch_one(_HANDLER_REMOVED_AT, dict(scope))
    return row[0] if row else None


async def _lock_since(tx: Transaction, scope: Mapping[str, str]) -> datetime | None:
    since = await _read_since(tx, scope)
    return _time(await state.setdefault(tx, scope, SINCE_NOTE, since.isoformat() if since else ""))


def _time(text: str | None) -> datetime | None:
    return datetime.fromisoformat(text) if text else None

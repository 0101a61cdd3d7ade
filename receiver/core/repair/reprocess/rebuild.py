"""A run of `receiver reprocess` that empties tables and fills them again.

    no run ──begin──▶ held ──the opening──▶ emptied ──steps──▶ finished
       ▲               │                       │
       └──`withdraw`───┘                       └──`abandon`, or a rebuild with another name──▶ cannot go on

The hold (see `receiver.core.records.rebuilds`) commits with the run's position, and ends with its last step. A storing
transaction reads it after its INSERT, and the inbox is then read with locks. So each event is either in the index, or
is not stored before the end.

The *opening* is one transaction. It deletes the rows, and calls the function until each table that had rows has one
again. So a table is emptied once, and never for a function that fails at once or does not fill it, such as one that
only updates the application's own rows. After a kill, the position says whether the opening has committed.

A receiver whose account sees only the two tables of `schema.sql` cannot read the hold, and SQL by hand ignores it. So
the opening and the last step also check that the inbox has not changed.
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import TYPE_CHECKING, Final

import msgspec
from msgspec.structs import replace

from orbit.error_numbers import ROW_IS_REFERENCED, ROW_IS_REFERENCED_BY, TABLE_DENIED
from orbit.mysql.errors import StatementFailed
from orbit.mysql.statement import Statement
from orbit.protocol.json.values import format_time
from receiver.core.inbox.calls.run import HandlerCalls
from receiver.core.records import locks, rebuilds, state, user_tables
from receiver.core.records.grants import read_account
from receiver.core.records.rebuilds import Hold
from receiver.core.repair import RepairRefused
from receiver.core.repair.reprocess.run import BUDGET_S, Position, ReprocessRun, note_of
from receiver.core.repair.reprocess.tables import children_first, find_blind_spot, find_objection
from receiver.core.restore.fence import Fence
from receiver.core.setup.names import read_names

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from orbit.mysql.lane import Lane
    from orbit.mysql.transaction import Transaction
    from orbit.protocol.events.event import Event
    from receiver.core.records.user_tables import UserTable
    from receiver.core.repair.reprocess.run import InboxRow

LONGEST_STEP_S: Final = 3600.0
"""Deleting a large table, or counting a large inbox, takes longer than a call of the function may."""

_USE_IDEMPOTENT: Final = "so a rebuild would lose their rows; correct the rows with --idempotent instead"


class Rebuild(ReprocessRun):
    """Use it like a `ReprocessRun`, on a lane that allows LONGEST_STEP_S. After any failure, call `withdraw`."""

    _is_opening = False

    async def read_inbox(self, position: Position, progress: Callable[[int], object]) -> None:
        await super().read_inbox(position, progress)
        if not position.emptied:
            await self._with_retries(partial(self._lane.read, self._require_history, budget_s=BUDGET_S))

    async def rows_to_delete(self) -> dict[str, int]:
        """Check like a dry run, and count the rows of each table that has any. A run that has begun gives none."""
        await self.begin(dry_run=True)

        async def count(tx: Transaction) -> dict[str, int]:
            if await self._read_position(tx, lock=False) is not None:
                return {}
            return {name: rows for name in self._options.tables if (rows := await user_tables.count_rows(tx, name))}

        return await self._with_retries(partial(self._lane.read, count, budget_s=LONGEST_STEP_S))

    async def withdraw(self) -> Position | None:
        """Unless the tables were emptied, free the receivers and forget the run.

        Return its position, or None if it no longer had the hold. Locking the position waits for an opening whose
        COMMIT was not answered.
        """

        async def work(tx: Transaction) -> Position | None:
            position = await self._read_position(tx, lock=True)
            hold = await self._lock_hold(tx)
            if position is None or hold is None or hold.run != self.name:
                return None
            if not position.emptied:
                self._fence.require(tx)
                await _end_hold(tx, self._position_scope, hold, position)
            return position

        return await self._with_retries(partial(self._lane.run, work, budget_s=BUDGET_S))

    async def _admit(self, tx: Transaction, position: Position, *, is_new: bool, dry_run: bool) -> None:
        if not position.emptied:
            await self._require_history(tx)
        tables = await self._examine_tables(tx)  # also after an interruption, in which a trigger may have been added
        if not position.emptied:
            await _require_delete(tx, [table.name for table in tables if table.has_rows])
        hold = await (self._read_hold(tx) if dry_run else self._lock_hold(tx))
        if not is_new:
            self._require_own(hold)
        elif hold is not None and not set(hold.tables) <= set(self._options.tables):
            raise RepairRefused(hold.reason)
        elif not dry_run:
            if tx.is_oceanbase:  # no query waits for an uncommitted event there, but its call has the turn
                turn = locks.lock_turn(self._scope["consumer_name"], shared=False)
                await tx.execute(Statement(turn))
            owner = self._scope["consumer_name"] if hold is None else hold.owner
            own = Hold(owner, self.name, self._options.tables, self._options.command(self.name), replaces=hold)
            await rebuilds.write_hold(tx, _scope_of(own, self._scope), own)

    def _new_calls(self) -> HandlerCalls:
        deadline = asyncio.get_running_loop().time() + LONGEST_STEP_S
        return HandlerCalls(self._handler, deadline, call_s=lambda events: self._budget_s * len(events))

    async def _advance(self, calls: HandlerCalls, tx: Transaction, position: Position) -> None:
        hold = self._require_own(await self._lock_hold(tx))
        self._is_opening = not position.emptied
        if self._is_opening:
            await self._open(calls, tx, position)
            await rebuilds.write_hold(tx, _scope_of(hold, self._scope), replace(hold, replaces=None))
            if hold.replaces is not None:
                await _forget_key(tx, _scope_of(hold, self._scope), hold.replaces.run)
        else:
            await self._call_for_next_subjects(calls, tx, position)
        if self._is_opening or position.finished or position.inbox_rows != self.rows_read:
            names = {"names": self._names, "queue_id": self._scope["queue_id"]}
            if await tx.fetch(user_tables.COUNT_EVENTS, names) != [(position.inbox_rows,)]:
                raise self._inbox_has_changed()
        if position.finished:
            await rebuilds.write_hold(tx, _scope_of(hold, self._scope), None)

    async def _open(self, calls: HandlerCalls, tx: Transaction, position: Position) -> None:
        await self._require_history(tx)
        tables = await self._examine_tables(tx)
        checks_keys = children_first(tables)
        unfilled = [name for name in checks_keys if await user_tables.has_rows(tx, name)]
        for name in unfilled:
            await _delete_all(tx, name, checks_keys=checks_keys[name])
        position.emptied, position.inbox_rows = True, self.rows_read
        calls.declare_sequence()
        await self._call_for_next_subjects(calls, tx, position)
        while unfilled := [name for name in unfilled if not await user_tables.has_rows(tx, name)]:
            if position.finished:
                raise RepairRefused(
                    f"the function has got {position.processed} results, and has put no row into {unfilled[0]}. Name a"
                    " table that it fills by itself, or empty this one first if its rows are all wrong"
                )
            calls.spans.clear()  # both would keep every result in memory
            calls.durations.clear()
            await self._call_for_next_subjects(calls, tx, position)

    def _shares(self, event: Event) -> bool:
        return not self._is_opening and super()._shares(event)

    def _is_due(self, row: InboxRow, position: Position) -> bool:
        if row.pruned and row.applied and not position.emptied:
            raise RepairRefused(f"`receiver prune` has removed results, {_USE_IDEMPOTENT}")
        return True

    def _note_changes(self, *, has_new_events: bool = False, has_lost_events: bool = False) -> None:
        if has_new_events or has_lost_events:
            raise self._inbox_has_changed()

    def _inbox_has_changed(self) -> RepairRefused:
        return RepairRefused(
            "results were stored or removed during the rebuild, as by a receiver that sees only two tables, and so"
            " does not pause. Stop all those, and start again with another name for --run"
        )

    async def _require_history(self, tx: Transaction) -> None:
        for scope in self._scopes:
            if until := await state.pruned_until(tx, scope) or await state.removed_until(tx, scope):
                raise RepairRefused(
                    f"pruning or retention has deleted results up to {format_time(until)}, {_USE_IDEMPOTENT}"
                )

    async def _examine_tables(self, tx: Transaction) -> list[UserTable]:
        if blind_spot := find_blind_spot(await read_account(tx)):
            raise RepairRefused(blind_spot)
        tables = []
        for name in self._options.tables:
            if (table := await user_tables.read_table(tx, name)) is None:
                raise RepairRefused(f"the account sees no table {name} in the receiver's database")
            tables.append(table)
        if objection := find_objection(tables, is_embedded=await state.read_embedded_queue(tx) is not None):
            raise RepairRefused(objection)
        return tables

    async def _lock_hold(self, tx: Transaction) -> Hold | None:
        hold = await self._read_hold(tx)
        return await rebuilds.lock_hold(tx, self._scope if hold is None else _scope_of(hold, self._scope))

    def _require_own(self, hold: Hold | None) -> Hold:
        if hold is None or hold.run != self.name:
            raise RepairRefused(
                "this rebuild was abandoned, or another one has replaced it; to start again, give --run another name"
            )
        return hold


async def abandon(lane: Lane, scope: Mapping[str, str], run: str) -> tuple[str, ...]:
    """End the hold of this rebuild, and return the tables that it leaves incomplete.

    Raises RepairRefused and DatabaseError. Safe to cancel.
    """
    fence = await Fence.joined(lane, scope)
    names = [scope["consumer_name"], *(await read_names(lane, scope, subscription=None)).others]

    async def work(tx: Transaction) -> tuple[str, ...]:
        fence.require(tx)
        for name in names:
            run_scope = {**scope, "consumer_name": name}
            if text := await state.read(tx, run_scope, note_of(run), lock=True):
                position = msgspec.json.decode(text, type=Position)
                hold = await rebuilds.read_hold(tx, scope["queue_id"], names)
                hold = hold and await rebuilds.lock_hold(tx, _scope_of(hold, scope))
                if hold is not None and hold.run == run:
                    await _end_hold(tx, run_scope, hold, position)
                    return hold.tables if position.emptied else ()
        raise RepairRefused(f"no unfinished rebuild has the name {run}; `receiver status` names the one that there is")

    return await lane.run(work, budget_s=BUDGET_S)


async def _end_hold(tx: Transaction, run_scope: Mapping[str, str], hold: Hold, position: Position) -> None:
    await rebuilds.write_hold(tx, _scope_of(hold, run_scope), hold.replaces)
    if position.emptied:
        await _forget_key(tx, run_scope, hold.run)
    else:
        await state.write(tx, run_scope, note_of(hold.run), "")


async def _forget_key(tx: Transaction, scope: Mapping[str, str], run: str) -> None:
    """The position of a run that cannot go on has a task's key, which must not outlast an erasure."""
    if text := await state.read(tx, scope, note_of(run), lock=True):
        position = replace(msgspec.json.decode(text, type=Position), after="")
        await state.write(tx, scope, note_of(run), msgspec.json.encode(position).decode())


async def _require_delete(tx: Transaction, tables: Iterable[str]) -> None:
    grant = (await read_account(tx)).grant("DELETE")
    for table in tables:
        try:
            await user_tables.delete_none(tx, table)
        except StatementFailed as error:
            if error.errno != TABLE_DENIED:
                raise
            raise RepairRefused(f"the account may not empty {table}; as an administrator, run: {grant}") from None


async def _delete_all(tx: Transaction, table: str, *, checks_keys: bool) -> None:
    try:
        await user_tables.delete_all(tx, table, checks_keys=checks_keys)
    except StatementFailed as error:
        if error.errno not in {ROW_IS_REFERENCED, ROW_IS_REFERENCED_BY}:
            raise
        raise RepairRefused(
            f"a foreign key keeps the rows of {table} from being deleted, perhaps one of another database;"
            " correct the rows with --idempotent, or empty the table yourself"
        ) from None


def _scope_of(hold: Hold, scope: Mapping[str, str]) -> dict[str, str]:
    return {**scope, "consumer_name": hold.owner}

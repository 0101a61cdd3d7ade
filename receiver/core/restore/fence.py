"""Detect that a backup (an SQL dump) is being loaded into the database of a running receiver.

A dump replaces one table after the other. So a result that is stored meanwhile can end up twice or not at all. To
prevent that, there is the table `0_receiver_fence`, which a dump replaces first because its name sorts first. It has
one row for each receiver, the *fence*. That holds a time, `raised_at`, which receivers keep moving forward ("raising
the fence"). Each transaction that stores events reads the fence after its last write. If the row exists, and is not
lower than this process has seen it before, no restore had begun when the transaction wrote. So a restore replaces all
of the transaction's rows or none.

A reading before the handler would save a round trip, but is not enough: DELETE and INSERT do not wait for its metadata
lock. It would even hide a parallel loader, which waits for that lock with the fence, and replaces the other tables.

An operator declares that a restore is over, by starting a receiver or running a replay. Until then the process pauses,
whatever happens to the row or the server. `receiver.core.restore.fence_state` has the rules for both the beginning and
the end. That declaration is refused while the marks in the first and the last table of a dump differ. But marks that
agree end no pause, because a loader need not keep the order of the tables.

A failover or a restart of MySQL takes all tables back at once, but can lose the latest results. So on any other run of
the server, deliveries are held back until the loss check has passed, as at a start.

If Orbit is embedded in the same database, the process ends instead of pausing, and the Orbit node of the next process
waits for the restore.

To *pause* means to raise `Refusal`, which makes the receiver store nothing until the fence can be raised again.
"""

from __future__ import annotations

import asyncio
import time
from contextlib import contextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import msgspec

from orbit.error_numbers import (
    ACCESS_DENIED,
    DATABASE_DENIED,
    HOST_DENIED,
    NO_SUCH_DATABASE,
    NO_SUCH_TABLE,
    TABLE_DENIED,
)
from orbit.mysql.errors import DatabaseError
from orbit.mysql.transaction import Precondition
from orbit.runtime.progress import idle, watched
from receiver.core.records import fence, state
from receiver.core.records.fence import FenceReading
from receiver.core.records.state import CALL_TIMEOUT_S
from receiver.core.restore.fence_state import FenceState, is_restoring
from receiver.core.setup.admission import Refusal

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping
    from datetime import datetime
    from typing import Never, NoReturn

    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.mysql.transaction import Transaction

AFTER_STORING_S: Final = 1.0
"""The fence is raised this long after an event was stored, so that a dump from before that event has a lower one."""

_RESTORING_REASON: Final = "a backup is being restored; when that is over, run `receiver replay --missing`"
_TABLES_MISSING_REASON: Final = (
    "the receiver's tables are not all there, as during a restore. If none is running, restore a backup, or else run"
    " `receiver init` or `receiver migrate`. When that is over, run `receiver replay --missing`"
)
_ACCESS_DENIED_REASON: Final = (
    "the account may no longer use 0_receiver_fence or the inbox; grant SELECT, INSERT and UPDATE again"
)
_RESUMED_NAME: Final = "resumed"
"""The name in `receiver_state` of the reading that the last start or replay has left."""

_ACCESS_DENIED_ERRORS: Final = frozenset({DATABASE_DENIED, ACCESS_DENIED, HOST_DENIED, TABLE_DENIED})


class Fence:
    """One process's view of the fence. The methods raise DatabaseError, and are safe to cancel and to repeat.

    There are three reactions to a restore:

    - With `halt`, which is for an embedded Orbit, that function is called, and ends the process. All transactions must
      then begin with `guard`.
    - Otherwise, with a handler, the receiver pauses.
    - Without a handler, a restore endangers none of the user's rows. Nothing pauses, and only `went_back` is set.
    """

    def __init__(
        self, scope: Mapping[str, str], halt: Callable[[], NoReturn] | None = None, *, has_handler: bool = True
    ) -> None:
        self._scope = scope
        self._halt = halt
        self._has_handler = has_handler
        self._can_pause = has_handler and halt is None
        # This is None before `resume`. The end of a restore replaces the whole object, so the
        # late answer to an earlier query only changes the old one, and cannot begin the pause again.
        self._state: FenceState | None = None
        self._events_stored = asyncio.Event()
        self.hold_back: Callable[[], object] = lambda: None
        """Called when results may be lost: the server has another run, or a process has declared a restore over."""
        self.held_back: Callable[[], str | None] = lambda: None
        """Returns why no delivery may be stored since then, or None."""

    @classmethod
    async def joined(cls, lanes: Lane | LanePool, scope: Mapping[str, str]) -> Fence:
        """Return the view of a repair, which must not declare a restore over. Raise Refusal if one is under way.

        That shows in marks that differ, in a paused row, or in a fence that is missing or lower than the last start has
        left it.
        """
        if await fence.TABLES.is_half_loaded(lanes):
            raise Refusal(fence.TABLES.loading_reason)
        view = cls(scope)
        # In this order, because a start raises the fence before it stores its reading.
        resumed = await lanes.read(view._read_last_resume, budget_s=CALL_TIMEOUT_S)
        reading = await lanes.read(view._read, budget_s=CALL_TIMEOUT_S)
        if is_restoring(reading, resumed):
            raise Refusal(_RESTORING_REASON)
        if reading is None:  # no receiver has started under this name, but the first mark is a fence too
            view = cls(fence.SHARED_SCOPE)
            reading = await lanes.read(view._read, budget_s=CALL_TIMEOUT_S)
        view._state = None if reading is None else FenceState(reading)
        return view

    @property
    def went_back(self) -> bool:
        return self._state is not None and self._state.restoring

    async def resume(self, lanes: Lane | LanePool) -> None:
        """Declare that no restore is running. This also lets the other instances of the receiver go on.

        Raise Refusal if a dump is half loaded.
        """

        async def work(transaction: Transaction) -> FenceReading | None:
            if (marks := await fence.TABLES.read_in(transaction)).differ:
                raise Refusal(fence.TABLES.loading_reason)
            await transaction.execute(fence.RESUME, self._scope)
            reading = await self._read(transaction)
            # An instance that has noticed the restore, but has not marked the row as paused yet, learns from this
            # reading that the restore is over.
            await state.write(transaction, self._scope, _RESUMED_NAME, msgspec.json.encode(reading).decode())
            if self._has_handler:  # the row is missing at the first start, and in a backup from before that
                await state.create_turn(transaction, self._scope["consumer_name"])
            if marks.agree:
                await fence.raise_marks(transaction, marks)
            elif await state.read_embedded_queue(transaction) is None:
                await fence.create_marks(transaction)
            return reading

        reading = await lanes.run(work, budget_s=CALL_TIMEOUT_S)
        assert reading is not None, "RESUME has written the row"
        self._state = FenceState(reading)

    def guard(self, transaction: Transaction) -> None:
        """With `halt`, make the transaction begin by reading the fence, and halt if it is missing, paused or lower.

        The reason does not matter here, so a failover that has lowered the fence halts too. The relay needs this guard
        as well. It would otherwise mark a row as sent, although the restore removes the row's task.
        """
        if (halt := self._halt) is None or (fence_state := self._state) is None:
            return
        lowest_allowed = fence_state.seen.raised_at

        def halt_if_restored(rows: list[tuple[Any, ...]] | None) -> None:
            reading = None if rows is None else fence.parse_reading(rows)
            if reading is None or reading.paused or reading.raised_at < lowest_allowed:
                halt()

        transaction.require(Precondition((fence.READ, self._scope), halt_if_restored))

    def require(self, transaction: Transaction, *, in_order: bool = False) -> None:
        """Make the transaction raise Refusal if a restore begins before its last write. It locks no row.

        With `in_order`, it is also refused while deliveries are held back, because it could overtake lost results.
        """
        transaction.when_over(lambda _: self._events_stored.set())
        if self._can_pause and self.went_back:
            raise Refusal(_RESTORING_REASON)
        transaction.require_last(partial(self._check_before_commit, transaction, self._state, in_order=in_order))

    def _check_before_commit(self, transaction: Transaction, fence_state: FenceState | None, *, in_order: bool) -> None:
        self._read_with_next_statement(transaction, fence_state, in_order=in_order)
        if transaction.ran_application:  # a handler's call can last for seconds
            self.guard(transaction)

    def _read_with_next_statement(
        self, transaction: Transaction, fence_state: FenceState | None, *, in_order: bool = False
    ) -> None:
        if not self._can_pause or fence_state is None:
            return
        before = fence_state.seen  # see `_read_and_note`

        def refuse_if_restored(rows: list[tuple[Any, ...]] | None) -> None:
            self._note(fence_state, before, None if rows is None else fence.parse_reading(rows))
            if fence_state.restoring:
                raise Refusal(_RESTORING_REASON)
            if in_order and (reason := self.held_back()):
                raise Refusal(reason)

        def note_error(error: DatabaseError) -> None:
            with self._noting_errors(fence_state):
                raise error

        transaction.require(Precondition((fence.READ, self._scope), refuse_if_restored, note_error))

    async def check(self, transaction: Transaction) -> None:
        """Like `require`, but also read the fence now."""
        self.require(transaction)
        self._read_with_next_statement(transaction, self._state)
        await transaction.check_precondition()

    async def check_server(self, transaction: Transaction) -> None:
        """Raise Refusal if a new connection leads to a server that has come back without the receiver's tables.

        A dump may already have recreated the fence, and the fence alone would then look as it does after a failover.
        """
        if self._can_pause and (fence_state := self._state) is not None:
            ((server, number),) = await transaction.fetch(fence.READ_SERVER)
            # The id differs after a restart or a failover. CHECK_TABLES then fails if a table is missing.
            if fence.server_run_id(server, number) != fence_state.seen.server_run:
                with self._noting_errors(fence_state):
                    await transaction.fetch(fence.CHECK_TABLES)

    async def advance(self, lanes: LanePool) -> None:
        """Move the fence forward, or find out whether the restore is over.

        With a handler, raise Refusal during a restore, and mark the row as paused, so that other processes pause too.
        """
        if (fence_state := self._state) is None:
            await self.resume(lanes)
            return
        with self._noting_errors(fence_state):
            before = fence_state.seen
            reading, is_over = await lanes.run(partial(self._advance, fence_state), budget_s=CALL_TIMEOUT_S)
            # Note the new time only after the COMMIT. Before it, other transactions would find the fence too low.
            self._note(fence_state, before, reading)
            if is_over and reading is not None and self._state is fence_state:
                self._state = FenceState(reading)
                self.hold_back()
        if self._can_pause and self.went_back:
            raise Refusal(_RESTORING_REASON)

    def note_complete(self) -> None:
        """Record that the loss check has found every acknowledged event."""
        if self._state is not None:
            self._state.note_complete(time.monotonic())

    async def check_loss(self, lanes: LanePool) -> None:
        """React when the loss check misses events. With a handler, raise Refusal if only a restore can explain that.

        A failover can lose events too. But a server that has kept running since the last complete check cannot.
        """
        if self._can_pause and (fence_state := self._state) is not None:
            await self.advance(lanes)  # first, because only a write is sure to notice a failover
            # This may decide that a restore is running. The second `advance` then marks the row, and raises Refusal.
            fence_state.note_loss(await lanes.read(self._read_last_resume, budget_s=CALL_TIMEOUT_S))
            await self.advance(lanes)

    @watched("fence")
    async def follow_storing(self, lanes: LanePool) -> Never:
        """Advance the fence soon after events were stored.

        This has its own transaction, so that the storing transactions do not all wait for the fence's row.
        """
        while True:
            with idle():
                await self._events_stored.wait()
            await asyncio.sleep(AFTER_STORING_S)
            self._events_stored.clear()
            if self._state is not None:
                with suppress(DatabaseError):  # the next round of the loss check repeats this, and reports it
                    await self.advance(lanes)

    async def _advance(self, fence_state: FenceState, transaction: Transaction) -> tuple[FenceReading | None, bool]:
        """Raise the fence or mark it as paused. Return it as it is then, and whether this has ended a restore.

        When a restore is over, the row is raised from the time that was just read, which may be lower than this process
        has seen before.
        """
        lowest_allowed = fence_state.seen.raised_at
        # A missing row is not inserted, because the dump would then fail to insert its own.
        if (reading := await self._read_and_note(transaction, fence_state)) is None:
            return None, False
        is_over = fence_state.restoring and fence_state.is_over(reading, await self._read_last_resume(transaction))
        marks = None
        if is_over or not fence_state.restoring:  # otherwise, a missing last table must not keep the row from PAUSE
            marks = await fence.TABLES.read_in(transaction)
            if marks.differ:
                fence_state.restoring, is_over = True, False
        # Both statements move the row's time to at least `seen`, the highest that this process knows. A dump may
        # replace the row after it was read, so both have a condition. RAISE only changes a row that is not paused and
        # not below `least`, or it would hide a restore. PAUSE only changes a row that still has the time `found`.
        values: dict[str, str | datetime] = {**self._scope, "seen": fence_state.seen.raised_at}
        if marks is not None and not marks.differ:
            await transaction.execute(fence.RAISE, values | {"least": reading.raised_at if is_over else lowest_allowed})
            await fence.raise_marks(transaction, marks)
        elif self._can_pause:
            await transaction.execute(fence.PAUSE, values | {"found": reading.raised_at})
        after = await self._read(transaction)
        # Another instance may have paused the row in between.
        return after, is_over and after is not None and not after.paused

    @contextmanager
    def _noting_errors(self, fence_state: FenceState) -> Iterator[None]:
        """Record what a database error says about a restore."""
        try:
            yield
        except DatabaseError as error:
            fence_state.restoring |= error.errno in {NO_SUCH_TABLE, NO_SUCH_DATABASE}
            fence_state.access_denied |= error.errno in _ACCESS_DENIED_ERRORS
            if error.errno not in {NO_SUCH_TABLE, TABLE_DENIED}:
                raise
            if self._can_pause:
                raise Refusal(
                    _TABLES_MISSING_REASON if error.errno == NO_SUCH_TABLE else _ACCESS_DENIED_REASON
                ) from None
        finally:
            if fence_state.restoring and self._halt is not None:
                self._halt()

    async def _read_and_note(self, transaction: Transaction, fence_state: FenceState) -> FenceReading | None:
        # Take this before the query; `FenceState.note` says why.
        before = fence_state.seen
        reading = await self._read(transaction)
        self._note(fence_state, before, reading)
        return reading

    def _note(self, fence_state: FenceState, before: FenceReading, reading: FenceReading | None) -> None:
        run_before = fence_state.seen.server_run
        fence_state.note(before, reading)
        if self._can_pause and fence_state.seen.server_run != run_before:
            self.hold_back()

    async def _read(self, transaction: Transaction) -> FenceReading | None:
        return fence.parse_reading(await transaction.fetch(fence.READ, self._scope))

    async def _read_last_resume(self, transaction: Transaction) -> FenceReading | None:
        if not await state.is_readable(transaction):  # a dump may not have reached this table yet
            return None
        try:
            return msgspec.json.decode(
                await state.read(transaction, self._scope, _RESUMED_NAME) or "", type=FenceReading
            )
        except msgspec.DecodeError:
            return None

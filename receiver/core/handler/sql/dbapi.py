"""The DB-API connection that SQLAlchemy and Django use for one call of the user's handler.

It has no socket of its own, but runs statements in the transaction that stores the event. They all go through `send`
or `send_later`, so there is no way around `StatementGuard`, whichever object made the statement.

The DB-API is blocking, but the receiver's connection is async. On the event loop, SQLAlchemy runs the blocking code in
a greenlet, which `await_only` suspends. A thread asks the event loop to send its statement, and blocks meanwhile.
"""

from __future__ import annotations

import asyncio
import queue
import threading
from concurrent import futures
from contextlib import contextmanager
from contextvars import ContextVar
from datetime import datetime
from typing import TYPE_CHECKING, Any, Final, NoReturn, TypeAlias

from pymysql import converters
from sqlalchemy.exc import MissingGreenlet
from sqlalchemy.pool import PoolProxiedConnection
from sqlalchemy.util import await_only
from sqlalchemy.util.concurrency import in_greenlet

from orbit.mysql.connection.application import UTC_ZONE
from receiver.core.handler.mistakes import JOIN_INSTEAD
from receiver.core.handler.sql import timestamps, values
from receiver.core.handler.sql.cursor import Cursor, class_like
from receiver.core.handler.sql.guard import WHY_NO_COMMIT, NotAllowed, Savepoint, StatementGuard
from receiver.core.handler.sql.pipeline import Outgoing
from receiver.core.handler.sql.targets import written_table
from receiver.core.records import locks

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from orbit.mysql.connection.driver import Result
    from receiver.core.handler.batching import CallRecorder
    from receiver.core.handler.sql.pipeline import Pipeline
    from receiver.core.handler.sql.queued import Queued

    _Sent: TypeAlias = tuple[list[Result], list[Savepoint]]

_FURTHER_NAME: Final = (
    "a further name is refused, because later calls have begun since the first lock(), and one may have that name."
    " Pass all names to the first one, as in transaction.lock(a, b). Or remove all, so that the call runs alone"
)
_ROLLED_BACK: Final = "the handler went on after a rollback or a failed flush: put what may fail into begin_nested()"

OPEN_SAVEPOINTS: Final[ContextVar[tuple[Savepoint, ...]]] = ContextVar("receiver_savepoints", default=())
"""The open savepoints that the running code has set, or has inherited from the code that started it.

Several tasks or threads can share the connection, so the guard gets the sender's own savepoints with each statement.
"""

_IS_OWN_QUERY: Final[ContextVar[bool]] = ContextVar("receiver_own_query", default=False)


@contextmanager
def own_queries() -> Iterator[None]:
    """Mark queries that read none of the user's rows, such as a library's about the server. They take no turn."""
    token = _IS_OWN_QUERY.set(True)
    try:
        yield
    finally:
        _IS_OWN_QUERY.reset(token)


def is_own_query() -> bool:
    return _IS_OWN_QUERY.get()


class GuardedConnection(PoolProxiedConnection):
    """The connection of one call. It checks each statement with the guard, and runs it in the event's transaction.

    - `failure` is the first error that keeps the event from being stored, even if the handler has caught that error.
    - `on_late` is called for each statement that comes after `end`, to report that mistake of the handler.
    - `restrict` gets the `code` of each statement, and can raise NotAllowed for more than the guard does.
    - `is_used_by_thread` is set when a plain function, in its thread, uses its argument `transaction`.
    - `was_overdue` is set when `cancel_if_overdue` has cancelled the call.
    - `is_reporting_outcome` is true once the real transaction has ended, and SQLAlchemy and Django are being told so.
      `commit` is then accepted.
    """

    def __init__(self, pipeline: Pipeline, recorder: CallRecorder | None = None) -> None:
        """`recorder` is None for the queries with which SQLAlchemy examines the server."""
        self._pipeline = pipeline
        self._recorder = recorder
        self.restrict: Callable[[str], None] | None = None
        self.application = application = pipeline.application
        self.guard = StatementGuard(application.sql_mode)
        self.loop = asyncio.get_running_loop()
        self.transaction = pipeline.transaction
        self._encoders = values.encoders(backslashes=not application.doubles_quotes)
        self._statement_lock = asyncio.Lock()
        # Threads queue statements without the event loop. The guard must see all in the order in which they run.
        self._order_lock = threading.RLock()
        self._pending_statements = 0
        self._thread_tasks: set[asyncio.Task[Any]] = set()
        self._info: dict[Any, Any] = {}
        self.dbapi_connection = self.driver_connection = self
        self.ended = self.is_used_by_thread = self.is_reporting_outcome = self.was_overdue = False
        self.failure: Exception | None = None
        self.on_late: Callable[[], object] = lambda: None

    @property
    def is_valid(self) -> bool:
        return True  # SQLAlchemy must never replace it

    @property
    def info(self) -> dict[Any, Any]:
        return self._info

    @property
    def on_loop(self) -> bool:
        """Whether the caller is in the thread of the event loop, where it must not block."""
        # Under gevent, the id of a thread would differ in each greenlet of SQLAlchemy.
        return asyncio._get_running_loop() is self.loop  # noqa: SLF001 - exported for other event loops

    @property
    def is_oceanbase(self) -> bool:
        return self.transaction.is_oceanbase

    def character_set_name(self) -> str:
        return "utf8mb4"

    def cursor(self, cursor: Any = None, *_: Any, cursorclass: Any = None, **__: Any) -> Any:
        """PyMySQL calls the class `cursor`, and mysqlclient `cursorclass`."""
        return class_like(cursor or cursorclass, Cursor)(self)

    def escape(self, value: object) -> str:
        """Return a value as an SQL literal.

        A literal has no zone, and MySQL reads it in the session's. So unless both zones are UTC, a datetime with a zone
        gets a marker; see `timestamps`.
        """
        if isinstance(value, values.ExpandedList):
            return ", ".join(map(self.escape, value.values)) or values.EMPTY_LIST_SQL
        literal: str = converters.escape_item(value, "utf8mb4", self._encoders)
        if isinstance(value, datetime) and (offset := value.utcoffset()) is not None:
            in_utc = not offset and self.application.time_zone == UTC_ZONE
            return literal if in_utc else timestamps.add_marker(literal, value)
        return literal

    literal = escape

    def send(self, statements: Sequence[Outgoing]) -> list[Result]:
        """Run statements up to the first error, from a thread or from a greenlet on the event loop.

        Raises NotAllowed, the driver's errors, and StatementFailed after an error that has ended the transaction.
        """
        if not self.ended:
            if self.on_loop:
                try:
                    sent = await_only(self._send(statements))
                except MissingGreenlet as error:
                    # Blocking code has run on the event loop outside of a greenlet, so it cannot wait, and the
                    # statement is not sent. If a plain function has passed its session from its thread to that code,
                    # also fail the event, because that code may catch the error.
                    if self.is_used_by_thread:
                        self.fail(error)
                    raise
            else:
                sent = self._send_from_thread(statements)
            if sent is not None:
                results, savepoints = sent
                enter_savepoints(savepoints)
                return results
        # The call had ended, either before this statement or while it was waiting for its turn.
        return self.refuse_late_use()

    def lock(self, *names: str) -> None:
        """Wait for the names of `transaction.lock`. Call it like `send`."""
        rows = locks.rows_of(*names)
        self.send([Outgoing(locks.lock_rows(rows), names=rows)])

    def use_elsewhere(self, *, may_block: bool = True) -> None:
        """Take the turn for the use of another connection or a cache. Raises like `send`.

        Where the caller cannot wait, or not `may_block`, the call is repeated with the turn taken at its start.
        """
        with self._order_lock:
            if self.ended or self._recorder is None or _IS_OWN_QUERY.get():
                return
            can_wait = may_block and (not self.on_loop or in_greenlet())
            must_wait = self._recorder.note_other_connection(can_wait=can_wait)
        if must_wait:
            self.send([])

    def leave_batch(self) -> None:
        """See `CallRecorder.leave_batch`."""
        if self._recorder is not None and not self.ended:
            self._recorder.leave_batch()

    def send_later(self, statements: Sequence[Outgoing], queued: Queued) -> None:
        """Queue statements, from any thread and without waiting. Raises NotAllowed."""
        with self._order_lock:
            if not self.ended:
                enter_savepoints(self._check(statements))
                self._pipeline.enqueue(statements, queued)
                return
        self.refuse_late_use()

    def cancel_if_overdue(self) -> None:
        """Cancel async code whose time is up. No timer can, as long as that code does not wait for anything."""
        if not self.ended and self.on_loop and self._pipeline.turn.clock.now() > self._pipeline.deadline:
            self.was_overdue = True
            raise asyncio.CancelledError

    def refuse_late_use(self) -> NoReturn:
        self.on_late()
        raise NotAllowed("the transaction was used after its handler had returned or run out of time")

    def _send_from_thread(self, statements: Sequence[Outgoing]) -> _Sent | None:
        """Block until the event loop has run `_send`. `asyncio.run_coroutine_threadsafe` does the same, but is slow."""
        done: queue.SimpleQueue[asyncio.Task[_Sent | None]] = queue.SimpleQueue()
        self.loop.call_soon_threadsafe(
            lambda: self.loop.create_task(self._send_for_thread(statements)).add_done_callback(done.put)
        )
        try:
            return done.get().result()
        except asyncio.CancelledError:
            raise futures.CancelledError from None  # an Exception, so that the thread's code cleans up as after others

    async def _send_for_thread(self, statements: Sequence[Outgoing]) -> _Sent | None:
        task = asyncio.current_task()
        assert task is not None
        self._thread_tasks.add(task)
        try:
            return await self._send(statements)
        finally:
            self._thread_tasks.discard(task)

    async def _send(self, statements: Sequence[Outgoing]) -> _Sent | None:
        """Return None if the call has ended while the statement was waiting for the earlier ones."""
        self._pending_statements += 1
        try:
            async with self._statement_lock:
                with self._order_lock:
                    if self.ended:
                        return None
                    savepoints = self._check(statements)
                    outgoing = [*self._pipeline.take_queued(), *statements]
                return await self._pipeline.send(outgoing), savepoints
        except NotAllowed as refusal:
            self.fail(refusal)
            raise
        finally:
            self._pending_statements -= 1

    def _check(self, statements: Sequence[Outgoing]) -> list[Savepoint]:
        """Show statements to the guard and the recorder, and cut off closing semicolons. Return their savepoints."""
        savepoints = []
        for statement in statements:
            code = self.guard.code_of(statement.sql)
            if (savepoint := self.guard.check(statement.sql, code, OPEN_SAVEPOINTS.get())) is not None:
                savepoints.append(savepoint)
            statement.sql = self.guard.without_terminator(statement.sql)
            if self._recorder is not None and not _IS_OWN_QUERY.get():
                self._record(self._recorder, statement, code)
        return savepoints

    def _record(self, recorder: CallRecorder, statement: Outgoing, code: str) -> None:
        if statement.names is not None:
            if not recorder.may_lock(statement.names):
                raise NotAllowed(_FURTHER_NAME)
            # A call that holds some of the user's rows is blocked like any other, so that it frees them for a while.
            statement.is_wait = not self._pipeline.turn.has_begun
            recorder.note_lock(statement.names)
            return
        if self.restrict is not None:
            self.restrict(code)
        statement.recorder = recorder
        target = written_table(code)
        recorder.note_statement(target.table if target else None)

    def commit(self) -> None:
        if not self.is_reporting_outcome:
            self.refuse(f"commit() is refused, because {WHY_NO_COMMIT}. {JOIN_INSTEAD}")

    def rollback(self) -> None:
        # A session calls this while it handles the error of a flush. Raising here would hide that error.
        self.fail(NotAllowed(_ROLLED_BACK))

    def close(self) -> NoReturn:
        self.refuse(f"close() is refused, because {WHY_NO_COMMIT}")

    def invalidate(self, e: BaseException | None = None, soft: bool = False) -> None:
        self.fail(NotAllowed("the handler went on after a cancelled statement or an invalidated connection"))

    def fail(self, error: Exception) -> None:
        """Keep the event from being stored."""
        if self.failure is None:
            self.failure = error

    def fail_with(self, reason: str) -> NotAllowed:
        self.fail(refusal := NotAllowed(reason))
        return refusal

    def refuse(self, reason: str) -> NoReturn:
        raise self.fail_with(reason)

    async def end(self) -> None:
        """Accept no more statements, because they would commit with another event, or not at all.

        A thread cannot be cancelled, so this cancels the statements that threads have sent, and waits for them to end.
        Safe to cancel: only that wait is given up.
        """
        with self._order_lock:
            self.ended = True
        if self._pending_statements:
            self.fail(NotAllowed("the handler returned before its statement had ended: await every task"))
        if self._thread_tasks:
            for task in self._thread_tasks:
                task.cancel()
            await asyncio.wait(self._thread_tasks)

    async def clean_up(self) -> None:
        """Remove the call's @variables and named locks, because the next event uses the same MySQL session.

        Safe to cancel: a cancellation closes the connection, which removes them too.
        """
        if statements := self.guard.reset_statements():
            await self._pipeline.flush(*statements)


def enter_savepoints(savepoints: list[Savepoint]) -> None:
    if savepoints:
        still_open = [outer for outer in OPEN_SAVEPOINTS.get() if not outer.released]
        OPEN_SAVEPOINTS.set((*still_open, *savepoints))

"""The state of one call of a handler.

SQLAlchemy's objects believe that they have a transaction of their own, but never send its COMMIT. So what
`Session.commit()` would do is spread over the life of a call:

1. `begin_call` creates the scope, and the handler runs.
2. If the handler returns, `flush` writes its session's changes, and `prepare` calls the listeners of `before_commit`.
3. `end` closes the call to further statements, also after an exception, and says whether it has failed the event.
4. The receiver commits or rolls back in MySQL.
5. `_mirror_outcome` tells SQLAlchemy's objects which of the two has happened, so that listeners such as `after_commit`
   run. Then `close` releases the call's thread. A call without `outcome_callbacks` is closed right after step 3.
"""

from __future__ import annotations

import gc
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from contextvars import copy_context
from functools import cached_property, partial
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final, TypeVar
from weakref import WeakSet

from sqlalchemy import Connection
from sqlalchemy.exc import DBAPIError, MissingGreenlet
from sqlalchemy.ext.asyncio import AsyncConnection, AsyncEngine, AsyncSession
from sqlalchemy.orm import Session
from sqlalchemy.util import greenlet_spawn

from receiver.core.context.origin import Origin
from receiver.core.handler.sessions.after_commit import wait_for_outcome
from receiver.core.handler.sessions.autoflush import Autoflush
from receiver.core.handler.sessions.engine import create_connection, create_engine, create_session
from receiver.core.handler.sessions.joined_handler import JoinedToHandler
from receiver.core.handler.sessions.joining import Join, JoinBlock
from receiver.core.handler.sessions.peers import Peers
from receiver.core.handler.sql.dbapi import GuardedConnection
from receiver.core.handler.sql.guard import NotAllowed
from receiver.core.handler.sql.plain_text import PlainText, as_plain_text
from receiver.core.handler.sql.queued import Owner, Queued
from receiver.core.handler.sql.statements import Parameters, execute_statement, fetch_rows, queue_statement
from receiver.core.handler.threads import HandlerThread
from receiver.core.handler.transaction import SyncTransaction, Transaction
from receiver.core.orm.after_commit import CommitListeners

if TYPE_CHECKING:
    import asyncio

    from sqlalchemy import Executable

    from orbit.mysql.connection.application import Application
    from receiver.core.handler.batching import CallRecorder
    from receiver.core.handler.mistakes import Mistake, Mistakes
    from receiver.core.handler.sql.pipeline import Pipeline
    from receiver.core.inbox.calls.run import TransactionOutcome

T = TypeVar("T")

_MAX_FLUSHES: Final = 100
"""How often a session is flushed at most, as in `Session.commit`. A listener of a flush can make new changes."""
_get_end_listeners: Final = attrgetter(
    *("before_commit", "after_commit", "after_rollback", "after_soft_rollback", "after_transaction_end"),
    *("deleted_to_detached", "deleted_to_persistent", "pending_to_transient", "persistent_to_transient"),
)
_MAX_ENGINES: Final = 32
_engines: Final[dict[Application, AsyncEngine]] = {}
"""An engine has no connections, only a dialect for its server and the compiled statements."""


def count_gc_promotions() -> int:
    """Return how often the garbage collector has moved objects into its oldest generation."""
    return sum(generation["collections"] for generation in gc.get_stats()[1:])


class CallScope:
    """The objects for one call of a handler. Each call has new ones, so that nothing passes to the next event.

    The connection and the session are only created when they are first used. So `"session" in vars(self)` tells whether
    the handler has used its session.

    - `joins` are the open blocks of `transaction.join`. `excuse_sessions` lets sessions drop their changes.
    - `has_given_session` says that the user's code has asked for `transaction.session`.
    - `end_callbacks` run when the handler has ended, and can fail the event.
    - `outcome_callbacks` run in a copy of `context` when the transaction has ended. Each is paired with a flag: true
      for the call's thread, false for the event loop.
    - `returned` says that the handler has raised no exception, and `succeeded` that nothing else has failed the event.
    """

    def __init__(
        self, engine: AsyncEngine, pipeline: Pipeline, recorder: CallRecorder, owner: Owner, mistakes: Mistakes
    ) -> None:
        self.engine, self.sync_engine = engine, engine.sync_engine
        self._owner = owner
        self.event = owner.events[0]
        self.dbapi = GuardedConnection(pipeline, recorder)
        self.mistakes = mistakes
        self.task: asyncio.Task[Any] | None = None
        self.has_given_session = self.returned = self.succeeded = False
        self.joins: list[Join] = []
        self.peers = Peers(self.dbapi)
        self.started_tasks: WeakSet[asyncio.Task[Any]] = WeakSet()
        self.excuse_sessions: Callable[..., None] = lambda *_: None
        self.end_callbacks: list[Callable[[], object]] = []
        self.outcome_callbacks: list[tuple[Callable[[TransactionOutcome], object], bool]] = []
        self.context = copy_context()
        self.thread = HandlerThread()
        self.origin = Origin()
        self.django_state: Any = None
        self.gc_promotions_at_start = count_gc_promotions()
        self.transaction = Transaction(self)
        self.sync_transaction = SyncTransaction(self)
        if engine.sync_engine._has_events or getattr(Connection, "_has_events", False):  # noqa: SLF001
            _ = self._connection  # listeners of all connections must also see a call that does not use SQLAlchemy

    @cached_property
    def _connection(self) -> Connection:
        connection = create_connection(self.engine, self.dbapi)
        first: Connection = vars(self).setdefault("_connection", connection)  # two threads can get here at once
        return first

    @cached_property
    def connection(self) -> AsyncConnection:
        return AsyncConnection(self.engine, self._connection)

    @cached_property
    def session(self) -> AsyncSession:
        self.dbapi.leave_batch()
        return create_session(self.connection, self.dbapi)

    @cached_property
    def _autoflush(self) -> Autoflush:
        first: Autoflush = vars(self).setdefault("_autoflush", Autoflush(self.dbapi))
        return first

    @property
    def _sessions(self) -> list[Session]:
        """The sessions whose changes a statement of `execute` must come after."""
        own = [self.session.sync_session] if "session" in vars(self) else []
        return own + [session for join in self.joins for session in join.sessions]

    @cached_property
    def commit_listeners(self) -> CommitListeners:
        listeners = CommitListeners(partial(wait_for_outcome, self), self.dbapi.fail_with)
        self.end_callbacks.append(listeners.release)
        return listeners

    def join(self, factory: Callable[[], T], *, defer_listeners: bool) -> JoinBlock[T]:
        self.dbapi.leave_batch()
        return JoinBlock(self, factory, defer_listeners=defer_listeners)

    def open_joined(self, isolation_level: str) -> JoinedToHandler:
        return JoinedToHandler(self.dbapi, self.peers, isolation_level, self.new_queued)

    def before_closing(self, sessions: Sequence[Session], *, has_raised: bool) -> None:
        if has_raised:
            self.excuse_sessions(*sessions)

    def new_queued(self, *, must_match: bool = False) -> Queued:
        return Queued(self._owner, must_match=must_match)

    def close(self) -> None:
        """Let the call's thread end, and mark its origin as ended. Both had to last for the `outcome_callbacks`."""
        self.origin.has_ended = True
        self.thread.close()
        self._owner = self._owner._replace(events=())  # only the garbage collector frees this object

    def ids_referenced_elsewhere(self) -> set[int]:
        """Return the ids of the handler's transaction, session and connection, if other objects refer to them.

        Only then can a coroutine with a forgotten `await` hold them. `own_references` counts the references that are
        always there: this scope's attribute, and the session's to its connection.
        """
        members = vars(self)
        own_references = {
            "transaction": 1,
            "sync_transaction": 1,
            "session": 1,
            "connection": 2 if "session" in members else 1,
        }
        # `getrefcount` also counts its own argument. A local variable for the object would be one more reference.
        return {
            id(members[name])
            for name, expected in own_references.items()
            if name in members and sys.getrefcount(members[name]) - 1 > expected
        }

    def execute(self, statement: str | Executable, parameters: Parameters) -> int:
        with self._running():
            if (text := self._as_plain_text(statement, parameters)) is not None:
                count: int = text.run(self.dbapi).rowcount
                return count
            return execute_statement(self._connection, statement, parameters)

    def execute_later(self, statement: str | Executable, parameters: Parameters, *, must_match: bool) -> None:
        self.dbapi.cancel_if_overdue()
        queued = self.new_queued(must_match=must_match)
        try:
            if sessions := self._sessions:
                self._autoflush.flush_without_waiting(sessions, queued)
            if (text := self._as_plain_text(statement, parameters)) is not None:
                text.queue(self.dbapi, queued)
            else:
                queue_statement(self._connection, statement, parameters, queued, must_match=must_match)
        except Exception as error:
            if isinstance(getattr(error, "orig", error), MissingGreenlet):
                self.dbapi.refuse(
                    "this statement needs a query first, so execute_later() cannot queue it: use execute()"
                )
            self.dbapi.fail(error)
            raise

    def fetch(self, statement: str | Executable, parameters: Parameters) -> list[tuple[Any, ...]]:
        with self._running():
            if (text := self._as_plain_text(statement, parameters)) is not None:
                return list(text.run(self.dbapi).fetchall())
            return fetch_rows(self._connection, statement, parameters)

    def _as_plain_text(self, statement: str | Executable, parameters: Parameters) -> PlainText | None:
        # Without a connection, nobody listens to its statements.
        return None if "_connection" in vars(self) else as_plain_text(self.engine.dialect, statement, parameters)

    @contextmanager
    def _running(self) -> Iterator[None]:
        if sessions := self._sessions:
            self._autoflush.flush(sessions)
        try:
            yield
        except DBAPIError as error:
            # The handler may catch this error, but unless a savepoint is open, the event must fail all the same.
            if not self._connection.in_nested_transaction():
                self.dbapi.fail(error)
            raise

    @property
    def must_flush(self) -> bool:
        if "session" not in vars(self) or self.dbapi.failure is not None or self.dbapi.ended:
            return False
        session: Any = self.session.sync_session
        # A session is inactive after a failed flush, which `flush` must turn into a failure of the event. Pending
        # changes are left alone if the session has a listener of `before_commit`, because that must see them unflushed.
        # `prepare` flushes after calling it.
        return not session.is_active or (not session.dispatch.before_commit and bool(session.unflushed()))

    def flush(self) -> None:
        """Write what the handler has left in its session. Call it in a thread or a greenlet."""
        for _ in range(_MAX_FLUSHES):
            if not self.must_flush:
                return
            if self.session.is_active:
                self.session.sync_session.flush()
            else:
                # The handler has caught the error of a flush. This sends no ROLLBACK, but fails the event.
                self.dbapi.rollback()
        self.dbapi.refuse("each flush of the session makes new changes")

    @property
    def _has_listeners(self) -> bool:
        if "_connection" not in vars(self):
            return False
        connection = self._connection
        has_events = connection._has_events or connection.engine._has_events  # noqa: SLF001
        if has_events and (connection.dispatch.commit or connection.dispatch.rollback):
            return True
        if "session" not in vars(self):
            return False
        return any(_get_end_listeners(self.session.sync_session.dispatch))

    def keep_thread_for_listeners(self) -> None:
        """Keep the thread of a plain function alive, so that SQLAlchemy's listeners see its thread-local values."""
        if self.dbapi.is_used_by_thread and self._has_listeners:
            self.thread.keep_alive = True

    async def prepare(self) -> None:
        """Do the half of `Session.commit` that comes before the COMMIT: `before_commit`, and the last flush."""
        if "session" in vars(self) and self.dbapi.failure is None and self._has_listeners:
            session = self.session.sync_session
            # SQLAlchemy's public `prepare` calls this private method, but only accepts sessions for two-phase commits.
            first_half = (session.get_transaction() or Session.begin(session))._prepare_impl  # noqa: SLF001
            await (self.thread.run(first_half) if self.dbapi.is_used_by_thread else greenlet_spawn(first_half))

    def _mirror_outcome(self, outcome: TransactionOutcome) -> None:
        """Commit or roll back SQLAlchemy's objects as MySQL has done, so that their listeners run.

        This sends nothing to MySQL. It calls the methods of the base classes, because our subclasses refuse them.

        If the COMMIT got no answer after a successful call, the session is only closed, because the outcome is unknown.
        A call that has failed always counts as rolled back.
        """
        session = self.session.sync_session if "session" in vars(self) else None
        try:
            if outcome.committed and self.succeeded:
                Connection.commit(self._connection)
                if session is not None:
                    Session.commit(session)
            elif outcome.committed is not None or not self.succeeded:
                if session is not None:
                    Session.rollback(session)
                Connection.rollback(self._connection)
        finally:
            if session is not None:
                Session.close(session)

    async def end(self, *, returned: bool) -> Exception | None:
        """Accept no more statements. Return why the event must not be stored, or None. Safe to cancel.

        This only returns a failure that was recorded with `dbapi.fail`, and not the handler's exception.
        """
        self.returned = returned
        await self.dbapi.end()
        for callback in self.end_callbacks:
            callback()
        if has_listeners := self._has_listeners:
            self.outcome_callbacks.insert(0, (self._mirror_outcome, self.dbapi.is_used_by_thread))
        # The session is only touched if the handler has returned. After a timeout, its thread can still be using it.
        if returned and "session" in vars(self):
            # The last flush is over, so these changes would be lost.
            if self.session.new or self.session.dirty or self.session.deleted:
                self.dbapi.fail(NotAllowed("the session was changed after the handler had returned: await every task"))
            if not has_listeners:  # then `_mirror_outcome` will not close the session, so detach its objects here
                self.session.expunge_all()
        self.succeeded = returned and self.dbapi.failure is None
        return self.dbapi.failure

    def report(self, mistake: Mistake) -> None:
        """Report a mistake, from any thread."""
        with suppress(RuntimeError):  # the event loop is closed
            self.dbapi.loop.call_soon_threadsafe(self.mistakes.note, mistake, self.event)


async def begin_call(pipeline: Pipeline, recorder: CallRecorder, owner: Owner, mistakes: Mistakes) -> CallScope:
    """Create the scope of a call. Only the first call with these settings has to query the server. Safe to cancel."""
    application = pipeline.application
    if application not in _engines:
        engine = await greenlet_spawn(create_engine, GuardedConnection(pipeline), application.database)
        if len(_engines) >= _MAX_ENGINES:
            _engines.clear()
        _engines[application] = engine
    return CallScope(_engines[application], pipeline, recorder, owner, mistakes)

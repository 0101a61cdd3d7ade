"""The `transaction` that the user's handler gets, and the state of one call of the handler.

The handler is the function that applies a result event to the user's tables. An async one runs on the event loop, and
gets a `Transaction`. A plain one runs in a thread, and gets a `SyncTransaction`, which blocks. Both offer SQLAlchemy's
own connection and session. These can do everything but end the transaction, which the receiver commits together with
the event. `CallScope` owns all these objects for one call.

Below them is `dbapi`, a `GuardedConnection`, which sends statements into the receiver's transaction. `dbapi.fail` keeps
the event from being stored, and sets `dbapi.failure`. `dbapi.refuse` also raises NotAllowed. `dbapi.ended` says that
the handler has ended and may send no more.

SQLAlchemy's objects believe that they have a transaction of their own, but never send its COMMIT. So what
`Session.commit()` would do is spread over the life of a call. `call.py` and `running.py` drive these steps:

1. `begin_call` creates the scope, and the handler runs.
2. If the handler returns, `flush` writes its session's changes, and `prepare` calls the listeners of `before_commit`.
3. `end` closes the call to further statements, also after an exception, and says whether it has failed the event.
4. The receiver commits or rolls back in MySQL. The same transaction can have the calls of several events.
5. `_mirror_outcome` tells SQLAlchemy's objects which of the two has happened, so that listeners such as `after_commit`
   run. Then `close` releases the call's thread. A call without `outcome_callbacks` is closed right after step 3.

A wrapper can hide whether a handler needs the event loop or a thread. If it fails in a way that suggests this, it is
*misplaced*: the call is undone and repeated, with the function *moved* to the other place. There are two directions:

- To a thread, if a plain wrapper looks async because of `functools.wraps`, but raises on the event loop instead of
  returning a coroutine, as when it calls `asyncio.run`.
- To the event loop, if a plain function needs a running loop, or passes its blocking session to async code.

For the latter, take `lambda tx, event: book(tx.session, event)`, where `book` is async:

1. The lambda looks plain, so it runs in a thread. There, `tx.session` is the blocking session, and reading it sets
   `dbapi.is_used_by_thread`.
2. The coroutine that it returns is awaited on the event loop, where it cannot use that session, and fails.
3. `running.py` marks the lambda as misplaced. `call.py` undoes the call, and repeats it in a new scope, with the
   lambda moved to the event loop. It gets a `SyncTransaction` again, but there, `tx.session` is the async session.
"""

from __future__ import annotations

import gc
import sys
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from contextvars import copy_context
from functools import cached_property
from operator import attrgetter
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, Final, NamedTuple, NoReturn, TypeAlias, TypeVar, cast

from sqlalchemy import URL, Connection, Engine, event
from sqlalchemy.dialects.mysql.aiomysql import MySQLDialect_aiomysql
from sqlalchemy.exc import DBAPIError
from sqlalchemy.ext.asyncio import AsyncConnection, AsyncEngine, AsyncSession
from sqlalchemy.orm import Session
from sqlalchemy.pool import NullPool
from sqlalchemy.util import greenlet_spawn

from receiver.handler.dbapi import GuardedConnection
from receiver.handler.errors import on_error
from receiver.handler.guard import WHY_NO_COMMIT, NotAllowed
from receiver.handler.origin import Origin
from receiver.handler.statements import Parameters, execute_statement, fetch_rows
from receiver.handler.threads import HandlerThread

if TYPE_CHECKING:
    import asyncio

    from sqlalchemy import Executable
    from sqlalchemy.orm import SessionTransaction

    from orbit.mysql import transaction as mysql
    from orbit.mysql.connection.session import Application
    from orbit.protocol.events.event import Event
    from receiver.handler.function import UserFunction
    from receiver.handler.mistakes import Mistake, Mistakes
    from receiver.inbox.calls import TransactionOutcome

T = TypeVar("T")

OnResult: TypeAlias = "Callable[[Transaction, Event], Awaitable[object]] | Callable[[SyncTransaction, Event], object]"
"""The type of a handler."""

_NO_PARAMETERS: Final[Mapping[str, Any]] = MappingProxyType({})
_MAX_FLUSHES: Final = 100
"""How often a session is flushed at most, as in `Session.commit`. A listener of a flush can make new changes."""
_get_end_listeners: Final = attrgetter(
    *("before_commit", "after_commit", "after_rollback", "after_soft_rollback", "after_transaction_end"),
    *("deleted_to_detached", "deleted_to_persistent", "pending_to_transient", "persistent_to_transient"),
)
"""Gets the listeners of the events that a session can have when its transaction ends."""
_MAX_ENGINES: Final = 32
_engines: Final[dict[Application, AsyncEngine]] = {}
"""A cache of engines. An engine has no connections, only a dialect for its server and the compiled statements.

The key, `Application`, is not an app. It has the settings that the application's SQL expects of a MySQL session, such
as the server, the database and the SQL mode.
"""


class Transaction:
    """The transaction of an async handler. Use it only in the function that got it, and do not commit it."""

    def __init__(self, call: CallScope) -> None:
        self._call = call

    @property
    def connection(self) -> AsyncConnection:
        """SQLAlchemy Core in this transaction."""
        return self._call.connection

    @property
    def session(self) -> AsyncSession:
        """An ORM session in this transaction. It is new for each call, and is flushed when the handler returns."""
        return self._call.session

    async def execute(self, statement: str | Executable, parameters: Parameters = _NO_PARAMETERS) -> int:
        """Run SQL with parameters such as `:name`, or a SQLAlchemy statement. Return the number of matched or new rows.

        If MySQL refuses the statement outside of a savepoint, the event is not stored, even if you catch the error.
        """
        return await greenlet_spawn(self._call.execute, statement, parameters)

    async def fetch(
        self, statement: str | Executable, parameters: Parameters = _NO_PARAMETERS
    ) -> list[tuple[Any, ...]]:
        """Run a query like `execute`, and return its rows."""
        return await greenlet_spawn(self._call.fetch, statement, parameters)


class SyncTransaction:
    """The transaction of a plain function, which runs in a thread. It has the members of `Transaction`, and blocks.

    On the event loop, where nothing may block, each member acts as that of `Transaction`. So a wrapper such as
    `lambda tx, event: save(tx, event)` can pass this object to an async function.
    """

    def __init__(self, call: CallScope) -> None:
        self._call = call

    @property
    def _async_transaction(self) -> Any:
        """The async transaction if the caller is on the event loop, or None in a thread, where it may block.

        A use in a thread is also recorded, so that SQLAlchemy's listeners later run in the call's thread too.
        """
        dbapi = self._call.dbapi
        if not dbapi.on_loop:
            dbapi.is_used_by_thread = True
            return None
        if self._call.moved and isinstance(dbapi.failure, NotAllowed):
            # A function that was moved to the event loop may be blocking code after all. Here `fetch` gives it a
            # coroutine, which is always true, so `while transaction.fetch(...)` would never end. But dropping that
            # coroutine without an `await` fails the event with NotAllowed, and raising that error ends such a loop.
            raise dbapi.failure
        return self._call.transaction

    @property
    def connection(self) -> Connection:
        """SQLAlchemy Core in this transaction."""
        return cast(
            "Connection",
            self._async_transaction.connection if self._async_transaction else self._call.connection.sync_connection,
        )

    @property
    def session(self) -> Session:
        """An ORM session in this transaction. It is new for each call, and is flushed when the handler returns."""
        return cast(
            "Session", self._async_transaction.session if self._async_transaction else self._call.session.sync_session
        )

    def execute(self, statement: str | Executable, parameters: Parameters = _NO_PARAMETERS) -> int:
        """See `Transaction.execute`."""
        return (self._async_transaction or self._call).execute(statement, parameters)

    def fetch(self, statement: str | Executable, parameters: Parameters = _NO_PARAMETERS) -> list[tuple[Any, ...]]:
        """See `Transaction.fetch`."""
        return (self._async_transaction or self._call).fetch(statement, parameters)


def call_of(transaction: Transaction | SyncTransaction) -> CallScope:
    """Return the call to which a transaction belongs."""
    return transaction._call  # noqa: SLF001 - hidden from users only


def count_gc_promotions() -> int:
    """Return how often the garbage collector has moved objects into its oldest generation.

    After each call, the module `awaits` searches for coroutines that the handler has forgotten to await. If this number
    has not changed during the call, it can skip that large generation.
    """
    return sum(generation["collections"] for generation in gc.get_stats()[1:])


class Misplaced(NamedTuple):
    """A function whose failure suggests one of the two moves in the module's docstring."""

    function: UserFunction
    awaitable_error: Exception | None
    """The error of the awaitable that the function has returned, or None if it failed before it returned.

    It is kept because the move is a guess. If the function turns out to be blocking code, which fails on the event loop
    before it returns an awaitable, this first error is the one that is reported.
    """


class CallScope:
    """The objects for one call of a handler. Each call has new ones, so that nothing passes to the next event.

    The connection and the session are only created when they are first used. So `"session" in vars(self)` tells whether
    the handler has used its session.

    - `task` is the asyncio task that runs the handler, and is None before and afterwards.
    - `strict` decides what happens if the handler writes to our database through another connection, which would not
      commit with the event. That is refused if `strict` is set, and otherwise only reported. It is set for calls
      through a `Router` or an `App`.
    - `end_callbacks` run when the handler has ended, and can fail the event.
    - `outcome_callbacks` run in a copy of `context` when the transaction has ended. Each is paired with a flag: true
      for the call's thread, false for the event loop.
    - `misplaced` is the function that has failed in this call, and is to be moved before the call is repeated. `moved`
      has the functions that were misplaced in earlier calls for this event, each with its `Misplaced.awaitable_error`.
    - `returned` says that the handler has raised no exception, and `succeeded` that nothing else has failed the event.
    - `mistakes` collects faults of the handler that are only reported, such as a write after it has ended.
    - `origin` identifies the call, so that the tasks that it submits get the same idempotency keys if the event is
      handled again, as after a restore of the database.
    - Only `receiver.django` uses `django_state`.
    """

    def __init__(self, engine: AsyncEngine, dbapi: GuardedConnection, event: Event, mistakes: Mistakes) -> None:
        self._engine = engine
        self.event = event
        self.dbapi = dbapi
        self.mistakes = mistakes
        self.task: asyncio.Task[Any] | None = None
        self.strict = self.returned = self.succeeded = False
        self.end_callbacks: list[Callable[[], object]] = []
        self.outcome_callbacks: list[tuple[Callable[[TransactionOutcome], object], bool]] = []
        self.context = copy_context()
        self.thread = HandlerThread()
        self.origin = Origin()
        self.django_state: Any = None
        self.moved: dict[UserFunction, Exception | None] = {}
        self.misplaced: Misplaced | None = None
        self.gc_promotions_at_start = count_gc_promotions()
        self.transaction = Transaction(self)
        self.sync_transaction = SyncTransaction(self)
        if engine.sync_engine._has_events or getattr(Connection, "_has_events", False):  # noqa: SLF001
            _ = self._connection  # listeners of all connections must also see a call that does not use SQLAlchemy

    @cached_property
    def _connection(self) -> _Connection:
        connection = _Connection(self._engine.sync_engine, self.dbapi)
        connection.dbapi = self.dbapi
        connection.begin()
        first: _Connection = vars(self).setdefault("_connection", connection)  # two threads can get here at once
        return first

    @cached_property
    def connection(self) -> AsyncConnection:
        return AsyncConnection(self._engine, self._connection)

    @cached_property
    def session(self) -> AsyncSession:
        session = AsyncSession(
            self.connection,
            sync_session_class=_Session,
            join_transaction_mode="rollback_only",
            expire_on_commit=False,
        )
        assert isinstance(session.sync_session, _Session)
        session.sync_session.dbapi = self.dbapi
        self.dbapi.guard.unflushed = session.sync_session.unflushed
        Session.begin(session.sync_session)  # the base class's method, because `_Session.begin` would set a savepoint
        return session

    def close(self) -> None:
        """Let the call's thread end, and mark its origin as ended. Both had to last for the `outcome_callbacks`."""
        self.origin.has_ended = True
        self.thread.close()

    def ids_referenced_elsewhere(self) -> set[int]:
        """Return the ids of the handler's transaction, session and connection, if other objects refer to them.

        If none does, no coroutine with a forgotten `await` can hold them, and the module `awaits` skips its search.
        `own_references` counts the references that are always there: this scope's attribute, and the session's to its
        connection.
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
        return self._run(execute_statement, statement, parameters)

    def fetch(self, statement: str | Executable, parameters: Parameters) -> list[tuple[Any, ...]]:
        return self._run(fetch_rows, statement, parameters)

    def _run(self, run: Callable[..., T], statement: str | Executable, parameters: Parameters) -> T:
        try:
            return run(self._connection, statement, parameters)
        except DBAPIError as error:
            # The handler may catch this error, but unless a savepoint is open, the event must fail all the same.
            if not self._connection.in_nested_transaction():
                self.dbapi.fail(error)
            raise

    @property
    def must_flush(self) -> bool:
        """Whether `flush` has something to do."""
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
        """Whether a listener waits for the end of SQLAlchemy's transaction. If none does, ending it is skipped."""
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

        `outcome.committed` is None if the COMMIT got no answer. After a successful call, the session is then only
        closed, because the outcome is unknown. A call that has failed always counts as rolled back.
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

        `returned` is false if the handler has raised an exception or was cancelled. The caller has that exception
        already, so this only returns a failure that was recorded with `dbapi.fail`.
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


async def begin_call(transaction: mysql.Transaction, event: Event, mistakes: Mistakes) -> CallScope:
    """Create the scope of a call. Only the first call on a connection has to query the server. Safe to cancel."""
    application = await transaction.application()
    if application not in _engines:
        engine = await greenlet_spawn(_create_engine, GuardedConnection(transaction, application), application.database)
        if len(_engines) >= _MAX_ENGINES:
            _engines.clear()
        _engines[application] = engine
    return CallScope(_engines[application], GuardedConnection(transaction, application), event, mistakes)


def _create_engine(dbapi: GuardedConnection, database: str | None) -> AsyncEngine:
    """Create an engine that only provides the dialect for this server. It cannot open a connection."""

    def refuse_connection() -> NoReturn:
        raise NotAllowed("another connection would not commit with the event: use transaction.connection")

    dialect = _Dialect(dbapi=MySQLDialect_aiomysql.import_dbapi())
    engine = Engine(NullPool(refuse_connection), dialect, URL.create("mysql+aiomysql", database=database))
    dialect.initialize(Connection(engine, dbapi))
    # This `event` is SQLAlchemy's module for listeners. `on_error` gives each DBAPIError the further base class
    # StatementFailed, which handlers that were written for an earlier release catch.
    event.listen(engine, "handle_error", on_error)
    return AsyncEngine(engine)


class _Dialect(MySQLDialect_aiomysql):
    supports_statement_cache = True

    def do_rollback_to_savepoint(self, connection: Any, name: str) -> None:
        # `is_reporting_outcome` is true once MySQL's transaction is over. A savepoint that the handler has left open
        # has ended with it, so there is nothing to send.
        if not connection.dbapi.is_reporting_outcome:
            super().do_rollback_to_savepoint(connection, name)  # type: ignore[no-untyped-call]


class OnlyAsync(AttributeError):
    """A blocking session or connection was asked for a member that only the async one has."""


def _only_async(name: str) -> property:
    """Return a property that raises OnlyAsync, by which `running.py` recognizes a function that needs the event loop.

    A wrapper that does not look async, such as a lambda, runs in a thread, and so gets the blocking session. If the
    async code behind it then asks for a member such as `run_sync`, that shows that it expects the async one.
    """

    def refuse(self: _RefusesToEnd) -> NoReturn:
        error = OnlyAsync(f"only the session or connection of an async handler has {name}")
        if self.dbapi.is_used_by_thread and self.dbapi.on_loop:
            # A wrapper has taken this object in its thread, and its coroutine now uses it on the event loop. That may
            # catch the error, so record it too.
            self.dbapi.fail(error)
        raise error

    return property(refuse)


class _RefusesToEnd:
    """A mixin for SQLAlchemy's Connection and Session that refuses `commit`, `rollback` and `close`."""

    dbapi: GuardedConnection

    run_sync = _only_async("run_sync")
    stream = _only_async("stream")
    stream_scalars = _only_async("stream_scalars")
    sync_connection = _only_async("sync_connection")
    sync_session = _only_async("sync_session")

    def commit(self) -> NoReturn:
        self.dbapi.refuse(f"commit() is refused, because {WHY_NO_COMMIT}")

    def rollback(self) -> NoReturn:
        self.dbapi.refuse(f"rollback() is refused, because {WHY_NO_COMMIT}")

    def close(self) -> NoReturn:
        self.dbapi.close()  # always refuses


class _Connection(_RefusesToEnd, Connection):
    pass


class _Session(_RefusesToEnd, Session):
    _beginning = False

    def begin(self, nested: bool = False) -> SessionTransaction:
        """Set a savepoint, also for `begin()`: the event's transaction has begun, and must outlast the block."""
        transaction = super().begin(nested=True)
        # Send SAVEPOINT now. The session would delay it until its own first statement, so that a rollback would miss
        # earlier statements of `transaction.execute`.
        self._beginning = True
        try:
            self.connection()
        finally:
            self._beginning = False
        return transaction

    def unflushed(self) -> frozenset[int] | None:
        """Return the ids of the objects with unwritten changes, or None while `begin` sets its savepoint.

        The session does not know of a savepoint that the handler sets by other means, such as the SQL `SAVEPOINT a`. A
        rollback to it would not undo the session's unwritten changes. So `dbapi.guard`, which checks each statement,
        refuses that rollback if these ids have changed since the SAVEPOINT. None turns that check off, because the
        session undoes its own savepoints.
        """
        return None if self._beginning else frozenset(map(id, (*self.new, *self.dirty, *self.deleted)))

    def add(self, instance: object, *arguments: Any, **options: Any) -> None:
        if self.dbapi.ended:
            # The handler has ended, so nothing will flush this object. `on_late` reports this as a mistake of the
            # handler, as it does for a statement that is sent after the end.
            self.dbapi.on_late()
        super().add(instance, *arguments, **options)

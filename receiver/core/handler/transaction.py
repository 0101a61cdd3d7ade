"""The `transaction` that a handler gets: `Transaction` for an async function, and `SyncTransaction` for a plain one.

Both offer SQLAlchemy's own connection and session. These can do everything but end the transaction, which the receiver
commits together with the event.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, Final, Protocol, TypeAlias, TypeVar, cast

from sqlalchemy import Connection
from sqlalchemy.ext.asyncio import AsyncConnection, AsyncSession
from sqlalchemy.orm import Session
from sqlalchemy.util import greenlet_spawn

from receiver.core.handler.sql.statements import Parameters
from receiver.core.stored_paths import keeps_path

if TYPE_CHECKING:
    from sqlalchemy import Executable

    from orbit.protocol.events.event import Event
    from receiver.core.handler.sql.dbapi import GuardedConnection

OnResult: TypeAlias = "Callable[[Transaction, Event], Awaitable[object]] | Callable[[SyncTransaction, Event], object]"
"""The type of a handler."""

AnySession = TypeVar("AnySession", bound=Session)
AnyAsyncSession = TypeVar("AnyAsyncSession", bound=AsyncSession)

_NO_PARAMETERS: Final[Mapping[str, Any]] = MappingProxyType({})


class _Call(Protocol):
    dbapi: GuardedConnection
    transaction: Transaction
    has_given_session: bool

    @property
    def connection(self) -> AsyncConnection: ...

    @property
    def session(self) -> AsyncSession: ...

    def execute(self, statement: str | Executable, parameters: Parameters) -> int: ...

    def execute_later(self, statement: str | Executable, parameters: Parameters, *, must_match: bool) -> None: ...

    def fetch(self, statement: str | Executable, parameters: Parameters) -> list[tuple[Any, ...]]: ...

    def join(self, factory: Callable[[], Any], *, defer_listeners: bool) -> Any: ...


class Transaction:
    """The transaction of an async handler. Use it only in the function that got it, and do not commit it."""

    def __init__(self, call: _Call) -> None:
        self._call = call

    @property
    def connection(self) -> AsyncConnection:
        """SQLAlchemy Core in this transaction."""
        return self._call.connection

    @property
    def session(self) -> AsyncSession:
        """An ORM session in this transaction. It is new for each call, and is flushed when the handler returns."""
        self._call.has_given_session = True
        return self._call.session

    def join(
        self, factory: Callable[[], AnyAsyncSession], *, defer_listeners: bool = True
    ) -> AbstractAsyncContextManager[AnyAsyncSession]:
        """Let the application's own sessions use this transaction: `async with transaction.join(Session) as session`.

        `factory` is a `sessionmaker`, a `scoped_session`, an async form of these, or a function that returns a session.
        The block works like one of that session: commit in it what you want to keep. Such a commit is final for the
        session, but only takes effect with the event.

        `after_commit` listeners wait for that, so a session that has any can only commit once. Without
        `defer_listeners`, they run at each commit, although the event can still be rolled back.
        """
        return cast(
            "AbstractAsyncContextManager[AnyAsyncSession]", self._call.join(factory, defer_listeners=defer_listeners)
        )

    async def execute(self, statement: str | Executable, parameters: Parameters = _NO_PARAMETERS) -> int:
        """Run SQL with parameters such as `:name`, or a SQLAlchemy statement. Return the number of matched or new rows.

        The sessions are flushed first. If MySQL refuses the statement outside of a savepoint, the event is not stored,
        even if you catch the error.
        """
        return await greenlet_spawn(self._call.execute, statement, parameters)

    def execute_later(
        self, statement: str | Executable, parameters: Parameters = _NO_PARAMETERS, *, must_match: bool = False
    ) -> None:
        """Queue a statement whose answer you do not need, so that a batch can share a round trip. Do not await it.

        It takes what `execute` takes, and runs before the transaction's next statement or its COMMIT. If it fails, or
        matches no row although it `must_match`, the event is not stored. You cannot catch that error.
        """
        self._call.execute_later(statement, parameters, must_match=must_match)

    async def fetch(
        self, statement: str | Executable, parameters: Parameters = _NO_PARAMETERS
    ) -> list[tuple[Any, ...]]:
        """Run a query like `execute`, and return its rows."""
        return await greenlet_spawn(self._call.fetch, statement, parameters)

    async def lock(self, name: str, *more: str) -> None:
        """Wait until no other transaction has these names, in any receiver on this database. Keep them until COMMIT.

        Calls run one at a time. If this is a call's first statement, it runs beside the calls with other names instead.
        The names must then cover all that it reads and changes, and it cannot add one later. Case, accents and trailing
        blanks are ignored. It is no context manager, so call it without `with`.
        """
        await greenlet_spawn(self._call.dbapi.lock, name, *more)


class SyncTransaction:
    """The transaction of a plain function, which runs in a thread. It has the members of `Transaction`, and blocks.

    On the event loop, where nothing may block, each member acts as that of `Transaction`. So a wrapper such as
    `lambda tx, event: save(tx, event)` can pass this object to an async function.
    """

    def __init__(self, call: _Call) -> None:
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
        self._call.has_given_session = True
        return cast(
            "Session", self._async_transaction.session if self._async_transaction else self._call.session.sync_session
        )

    def join(
        self, factory: Callable[[], AnySession], *, defer_listeners: bool = True
    ) -> AbstractContextManager[AnySession]:
        """See `Transaction.join`. Here it is `with transaction.join(Session) as session`."""
        return cast("AbstractContextManager[AnySession]", self._call.join(factory, defer_listeners=defer_listeners))

    def execute(self, statement: str | Executable, parameters: Parameters = _NO_PARAMETERS) -> int:
        """See `Transaction.execute`."""
        return (self._async_transaction or self._call).execute(statement, parameters)

    def execute_later(
        self, statement: str | Executable, parameters: Parameters = _NO_PARAMETERS, *, must_match: bool = False
    ) -> None:
        """See `Transaction.execute_later`."""
        (self._async_transaction or self._call).execute_later(statement, parameters, must_match=must_match)

    def fetch(self, statement: str | Executable, parameters: Parameters = _NO_PARAMETERS) -> list[tuple[Any, ...]]:
        """See `Transaction.fetch`."""
        return (self._async_transaction or self._call).fetch(statement, parameters)

    def lock(self, name: str, *more: str) -> None:
        """See `Transaction.lock`."""
        if transaction := self._async_transaction:
            # This is a coroutine, for the async function that has this object.
            return cast("None", transaction.lock(name, *more))
        self._call.dbapi.lock(name, *more)
        return None


@keeps_path
class OnlyAsync(AttributeError):
    """A blocking session or connection was asked for a member that only the async one has."""


def call_of(transaction: Transaction | SyncTransaction) -> Any:
    """Return the `CallScope` to which a transaction belongs. Naming that type here would be an import cycle."""
    return transaction._call  # noqa: SLF001 - hidden from users only

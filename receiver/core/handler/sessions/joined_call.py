"""What `join` needs of a call, be it a handler's or that of an `exactly_once` task."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NoReturn, Protocol

if TYPE_CHECKING:
    from collections.abc import Sequence

    from sqlalchemy import Engine
    from sqlalchemy.orm import Session

    from orbit.mysql.connection.application import Application, Server
    from receiver.core.handler.sql.guard import NotAllowed, StatementGuard
    from receiver.core.orm.after_commit import CommitListeners


class SharedConnection(Protocol):
    """The DB-API connection of the call's transaction. See `GuardedConnection` for its members."""

    guard: StatementGuard
    ended: bool

    @property
    def application(self) -> Application | Server: ...

    @property
    def failure(self) -> BaseException | None: ...

    @property
    def on_loop(self) -> bool: ...

    @property
    def is_oceanbase(self) -> bool: ...

    def cursor(self) -> Any: ...

    def character_set_name(self) -> str: ...

    def invalidate(self, e: BaseException | None = None, soft: bool = False) -> None: ...

    def fail_with(self, reason: str) -> NotAllowed: ...

    def refuse(self, reason: str) -> NoReturn: ...

    def refuse_late_use(self) -> NoReturn: ...


class JoinedCall(Protocol):
    @property
    def dbapi(self) -> SharedConnection: ...

    @property
    def sync_engine(self) -> Engine:
        """The engine whose dialect fits `dbapi`."""

    @property
    def joins(self) -> list[Any]:
        """The open blocks."""

    @property
    def commit_listeners(self) -> CommitListeners: ...

    def open_joined(self, isolation_level: str) -> Any:
        """Return a new `JoinedConnection`."""

    def before_closing(self, sessions: Sequence[Session], *, has_raised: bool) -> None:
        """See the sessions that the end of a block is about to close."""

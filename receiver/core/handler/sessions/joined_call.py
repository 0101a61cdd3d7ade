"""What `transaction.join` needs of a `CallScope`. Naming that type there would be an import cycle."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Protocol

if TYPE_CHECKING:
    from collections.abc import Callable

    from sqlalchemy.ext.asyncio import AsyncEngine

    from receiver.core.handler.sql.dbapi import GuardedConnection
    from receiver.core.handler.sql.queued import Queued
    from receiver.core.handler.threads import HandlerThread
    from receiver.core.inbox.calls.run import TransactionOutcome
    from receiver.core.orm.after_commit import CommitListeners


class JoinedCall(Protocol):
    dbapi: GuardedConnection
    engine: AsyncEngine
    thread: HandlerThread
    succeeded: bool
    outcome_callbacks: list[tuple[Callable[[TransactionOutcome], object], bool]]
    excuse_sessions: Callable[..., None]

    @property
    def joins(self) -> list[Any]: ...

    @property
    def peers(self) -> Any: ...

    @property
    def commit_listeners(self) -> CommitListeners: ...

    def new_queued(self) -> Queued: ...

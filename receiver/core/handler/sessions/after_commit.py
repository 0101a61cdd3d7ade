"""Tells the listeners of a session's commit, which have waited, how the event's transaction has ended."""

from __future__ import annotations

from contextvars import copy_context
from typing import TYPE_CHECKING, Any, Protocol

from receiver.core.handler.sessions.joined_dbapi import EnclosingSavepoints

if TYPE_CHECKING:
    from collections.abc import Callable

    from receiver.core.handler.sql.dbapi import GuardedConnection
    from receiver.core.handler.threads import HandlerThread
    from receiver.core.inbox.calls.run import TransactionOutcome
    from receiver.core.orm.after_commit import WaitingCommit


class _Call(Protocol):
    """A `CallScope`. Naming that type here would be an import cycle."""

    dbapi: GuardedConnection
    thread: HandlerThread
    succeeded: bool
    outcome_callbacks: list[tuple[Callable[[TransactionOutcome], object], bool]]

    @property
    def joins(self) -> list[Any]: ...


def wait_for_outcome(call: _Call, commit: WaitingCommit) -> None:
    """Call this where the session commits, because its listeners get that thread and context."""
    context, enclosing, joins = copy_context(), EnclosingSavepoints(), list(call.joins)

    def tell(outcome: TransactionOutcome) -> None:
        for variable, value in context.items():  # such as Flask's app context
            if value is not call:  # a listener is not part of the call
                variable.set(value)
        try:
            if outcome.committed is False or not call.succeeded or enclosing.were_rolled_back:
                commit.announce_rollback()
            elif outcome.committed:
                commit.announce_commit()
        finally:
            for join in joins:
                join.clear_registries()

    in_thread = not call.dbapi.on_loop
    call.thread.keep_alive |= in_thread  # the listeners may need its thread-local values
    call.outcome_callbacks.append((tell, in_thread))

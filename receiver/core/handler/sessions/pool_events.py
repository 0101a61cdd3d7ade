"""Calls the listeners of the application's pool for a joined connection, which is in no pool.

They can set an @variable for a trigger, or write a row.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from sqlalchemy.pool import PoolResetState

from receiver.core.handler.sessions.joined_connection import is_builtin
from receiver.core.orm.after_commit import listeners_of_application

if TYPE_CHECKING:
    from sqlalchemy import Pool

    from receiver.core.handler.sessions.joined_dbapi import JoinedConnection


def connect(pool: Pool, joined: JoinedConnection) -> None:
    _call(pool.dispatch.connect, joined, joined)
    joined.has_left_settings_out = False  # unlike those of a checkout, they cannot differ from call to call


def check_out(pool: Pool, joined: JoinedConnection) -> None:
    _call(pool.dispatch.checkout, joined, joined, joined)


def check_in(pool: Pool, joined: JoinedConnection) -> None:
    state = PoolResetState(transaction_was_reset=True, terminate_only=False, asyncio_safe=True)
    _call(pool.dispatch.reset, joined, joined, state)
    _call(pool.dispatch.checkin, joined, joined)


def _call(listeners: Any, joined: JoinedConnection, *arguments: object) -> None:
    joined.is_in_pool_listener = True
    try:
        for listener in listeners_of_application(listeners):
            if not is_builtin(listener):
                listener(joined, *arguments)
    finally:
        joined.is_in_pool_listener = False

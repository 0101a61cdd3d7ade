"""Warn at a receiver's start if it could use up the connections that its MySQL account may have.

The application usually shares that account, so it would be locked out too.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Final

from orbit.mysql.errors import NotCommitted
from orbit.runtime.logs import get_logger
from receiver.core.config.connections import CONNECTIONS_VARIABLE, MIN_CONNECTIONS
from receiver.core.records.access import sql
from receiver.core.records.state import CALL_TIMEOUT_S

if TYPE_CHECKING:
    from orbit.mysql.lane import Lane
    from receiver.core.settings import ConsumeSettings

USUAL_CONNECTIONS: Final = 13
"""The most connections that a receiver opens without RECEIVER_MAX_CONNECTIONS, a web page, or a replay of old results.
"""

_LIMIT: Final = sql("SELECT @@max_user_connections")
"""The account's own limit, or else the server's for each account, or 0. Reading it needs no privilege."""

_log: Final = get_logger("receiver.setup.connections")  # users' filters know this name


async def warn_of_limit(lane: Lane, settings: ConsumeSettings) -> None:
    """Log a warning if this process can use up its account. Safe to cancel."""
    limit = 0
    with suppress(NotCommitted):  # advice must not stop a start, and the checks after it notice an outage
        limit = int((await lane.read(lambda tx: tx.fetch(_LIMIT), budget_s=CALL_TIMEOUT_S))[0][0] or 0)
    own_connections = settings.allowance.most if settings.embedded or settings.max_connections else USUAL_CONNECTIONS
    own_connections += settings.node_connections
    configured = settings.max_connections  # RECEIVER_MAX_CONNECTIONS, or None
    fewest = MIN_CONNECTIONS * (2 if settings.embedded else 1)
    if configured is not None and configured < fewest:
        effect = f"the receiver and its embedded node need {MIN_CONNECTIONS} each, so they have up to {fewest}"
        _log.warning("RECEIVER_MAX_CONNECTIONS is too low", chosen=configured, effect=effect)
    if todo := advice_for_limit(limit, own_connections, settings.slots, fewest=fewest, chosen=configured is not None):
        _log.warning(
            "this process can use up the connections of its account",
            max_user_connections=limit,
            own=own_connections,
            of_tasks=settings.slots,
            effect="MySQL then refuses its tasks and the application's other processes with error 1226 or 1203",
            todo=todo,
        )


def advice_for_limit(limit: int, own: int, slots: int, *, fewest: int, chosen: bool) -> str | None:
    """Return what to do if the process needs too many connections for the account's `limit`, or None. No I/O.

    The process has `own` connections, and one for each of its `slots`, which is the number of tasks that it runs at
    once. `fewest` is the lowest possible value of `own`. A deploy runs the old and the new process side by side, so two
    must fit. But an operator who has `chosen` the number knows what else uses the account, and is only warned if no
    connection is left.
    """
    if limit == 0 or (own + slots) * (1 if chosen else 2) < limit:
        return None
    fitting = max(fewest, (limit - 1) // 2 - slots)
    raise_limit = "raise the account's MAX_USER_CONNECTIONS"
    if fitting + slots >= limit:
        return f"{raise_limit}, or set {CONNECTIONS_VARIABLE}={fewest}" + (
            " and lower the concurrency" if slots else ""
        )
    return f"set {CONNECTIONS_VARIABLE}={fitting}, or {raise_limit}"

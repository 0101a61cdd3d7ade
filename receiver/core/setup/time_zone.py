"""Refuse to run the user's code if its time zone would be a guess.

On a server that is not in UTC, an application either keeps the server's zone, or sets UTC on each connection. We cannot
see which, and with the wrong one `NOW()` would be hours off in the user's rows.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit.mysql.checks.server import Problem
from receiver import features
from receiver.core.records.server_zone import SERVER_ZONE
from receiver.core.records.state import CALL_TIMEOUT_S
from receiver.core.setup.startup import DatabaseRefused

if TYPE_CHECKING:
    from orbit.mysql.lane import Lane
    from orbit.mysql.transaction import Transaction

_CHOICES: Final = (
    "add time_zone=DEFAULT to the DSN if your application uses the server's zone, or time_zone=%2B00:00 if it sets UTC"
)


async def check_time_zone(lane: Lane, handler: object) -> None:
    """Raise DatabaseRefused unless the handler's zone is known or does not matter. Raises NotCommitted."""
    if features.has_user_code(handler):
        await lane.read(_refuse_assumed_zone, budget_s=CALL_TIMEOUT_S)


async def _refuse_assumed_zone(transaction: Transaction) -> None:
    if not (await transaction.application()).is_zone_assumed:
        return
    ((zone, differs),) = await transaction.fetch(SERVER_ZONE)
    if differs:
        reason = f"the server's time_zone ({zone}) is not UTC all year"
        problem = Problem("time_zone in the DSN", "missing", "the zone of NOW() in your handler", reason, _CHOICES)
        raise DatabaseRefused([problem])

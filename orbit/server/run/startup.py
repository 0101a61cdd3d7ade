"""Refuse a MySQL server that can lose confirmed transactions, before the platform uses it."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit.mysql.checks.server import Requirements, check_settings, explain
from orbit.mysql.pool import LanePool
from orbit.protocol.limits import Limits

if TYPE_CHECKING:
    from orbit.mysql.checks.server import Problem
    from orbit.mysql.dsn import DSN


class UnfitServer(Exception):
    """The MySQL server is too old, not MySQL, or can lose commits. The message lists the wrong settings."""

    def __init__(self, problems: list[Problem]) -> None:
        super().__init__("the MySQL server cannot be used: " + explain(problems))


async def check_server(pool: LanePool) -> None:
    """Raise UnfitServer, or the errors of `LanePool.read` if the server does not answer. Safe to cancel."""
    problems = await pool.read(
        lambda tx: check_settings(tx, Requirements(platform=True)), budget_s=Limits().transaction_s
    )
    if problems:
        raise UnfitServer(problems)


async def check_server_of(dsn: DSN) -> None:
    """Call `check_server` with a new connection."""
    pool = LanePool(dsn, 1, name="check")
    try:
        await check_server(pool)
    finally:
        await pool.close()

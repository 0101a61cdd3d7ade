"""Refuse a MySQL server that can lose confirmed transactions, or unfit tables, before Orbit uses them."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from orbit.mysql.checks.server import Requirements, check_logged, check_settings, explain
from orbit.mysql.lane import Lane
from orbit.mysql.pool import LanePool
from orbit.protocol.json.values import new_id
from orbit.protocol.limits import Limits
from orbit.server.records import operations
from orbit.server.records.migrate import check_collations, check_schema
from orbit.server.run.fence import refuse_load, wait_for_load
from orbit.server.services import embedded

if TYPE_CHECKING:
    from orbit.mysql.checks.server import Problem
    from orbit.mysql.dsn import DSN
    from orbit.mysql.transaction import Transaction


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
    async with LanePool(dsn, 1, name="check") as pool:
        await check_server(pool)


async def check_binary_log(dsn: DSN) -> None:
    """Like `check_server`, for a binary log that excludes the database. This needs Orbit's tables, but changes nothing.

    An embedded Orbit leaves this check to the receiver, whose database it shares.
    """

    async def work(transaction: Transaction) -> list[Problem]:
        await _insert_fake_receipt(transaction)
        return await check_logged(transaction, partial(_insert_fake_receipt, transaction))

    async with Lane(dsn, name="check") as lane:  # a pool's `read` cannot write
        if problems := await lane.read(work, budget_s=Limits().transaction_s):
            raise UnfitServer(problems)


async def _insert_fake_receipt(transaction: Transaction) -> None:
    ids = dict.fromkeys(("namespace_id", "application_id", "operation_key", "resource_id"), new_id())
    await transaction.execute(operations.INSERT.of([ids | {"kind": "rehearsal", "content_sha256": "0" * 64}]))


async def check_embedded(pool: LanePool, *, waits: bool = False) -> str:
    """Return the id of an embedded Orbit's queue. While a dump is half loaded, this `waits` or fails. Safe to cancel.

    Raises UnknownSchema, UnfitServer, NotInstalled, and the errors of `LanePool.read`.
    """
    await (wait_for_load if waits else refuse_load)(pool)
    await check_server(pool)
    await check_schema(pool)
    await check_collations(pool)
    return await pool.read(embedded.queue_id, budget_s=Limits().transaction_s)

"""Keep an embedded node from writing while a dump is loaded, and from writing its stale state afterwards.

Each transaction begins by reading the fence; see `records.fence`. It then holds the first table of a dump until it
ends, so the load replaces all of its rows or none. A node that has noticed a load commits nothing more, and a new one
waits for the end.
"""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from orbit.mysql.errors import DatabaseError, Stage, log_fields
from orbit.mysql.transaction import Precondition
from orbit.protocol.json.values import new_id
from orbit.runtime.logs import get_logger
from orbit.server.records import fence as sql
from orbit.server.records.migrate import UnknownSchema, check_schema

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable
    from typing import Never

    from orbit.mysql.pool import LanePool
    from orbit.mysql.transaction import Transaction

AFTER_WORK_S: Final = 1.0
AT_REST_S: Final = 10.0
"""The fence is raised this often. The load of a dump that is newer than the last raise cannot be noticed."""
CALL_S: Final = 5.0

_WENT_BACK: Final = "the database is going back to an earlier state"

_log: Final = get_logger(__name__)


class Fence:
    """The fence as one node has seen it. Give `guard` to the `Hosts` of the node's lanes.

    `on_restore` is called once, when a load is noticed. A failover to a replica that lacks the last raise counts too,
    because the node and its clients then also remember what the database no longer has.
    """

    def __init__(self, on_restore: Callable[[], object]) -> None:
        self._on_restore = on_restore
        self._restored = False
        self._seen = 0
        self._worked = asyncio.Event()

    def guard(self, transaction: Transaction) -> None:
        """Let the transaction commit only if no load has begun since this node's first one."""
        # Compare with what is seen now, because another transaction can see more while this query is under way.
        transaction.require(Precondition((sql.READ, {}), partial(self._objection, self._seen)))
        transaction.when_over(partial(self._note_work, transaction))

    async def advance(self, pool: LanePool) -> None:
        """Make the fence differ from that of all dumps so far. Raises the errors of `LanePool.run`. Safe to cancel."""

        async def work(transaction: Transaction) -> int:
            values = {"mark": new_id()}
            await transaction.together(*((statement, values) for statement in sql.RAISE))
            return self._seen + 1  # the rows are locked, so nobody has seen more than they had

        raised = await pool.run(work, budget_s=CALL_S)
        # Only now, because other transactions would find the fence lower than a number that is not committed.
        self._seen = max(self._seen, raised)

    @asynccontextmanager
    async def raising(self, pool: LanePool) -> AsyncIterator[None]:
        """Advance the fence now, soon after other transactions, rarely without any, and at the end. Safe to cancel.

        This is also how a node at rest notices a load.
        """
        async with asyncio.TaskGroup() as group:
            task = group.create_task(self._keep_raising(pool), name="fence")
            yield
            task.cancel()
        with suppress(DatabaseError):
            await self.advance(pool)

    async def _keep_raising(self, pool: LanePool) -> Never:
        failing = False
        while True:
            try:
                await self.advance(pool)
            except DatabaseError as error:
                if not failing:
                    _log.warning("fence not raised", **log_fields(error))
                failing = True
            else:
                failing = False
                self._worked.clear()
                with suppress(TimeoutError):
                    async with asyncio.timeout(AT_REST_S - AFTER_WORK_S):
                        await self._worked.wait()
            await asyncio.sleep(AFTER_WORK_S)

    def _objection(self, least: int, rows: list[tuple[Any, ...]] | None) -> str | None:
        if rows and rows[0][0] >= least:
            self._seen = max(self._seen, rows[0][0])
        elif not self._restored:
            self._restored = True
            self._on_restore()
        return _WENT_BACK if self._restored else None

    def _note_work(self, transaction: Transaction, stage: Stage) -> None:
        if transaction.changed and stage is Stage.COMMITTED:
            self._worked.set()


async def is_loading(pool: LanePool) -> bool:
    """Return whether a dump is half loaded. Ask this before `check_schema`, whose table may be missing meanwhile.

    Raises UnknownSchema if the database has no fence at all, and NotCommitted. Safe to cancel.
    """
    marks = await sql.TABLES.read(pool)
    if marks.tables:
        return not marks.agree
    await check_schema(pool)
    raise UnknownSchema(f"the tables {sql.FIRST} and {sql.LAST} are missing; run `receiver migrate`")


async def refuse_load(pool: LanePool) -> None:
    """Raise UnknownSchema if a dump is half loaded, and what `is_loading` does. Safe to cancel."""
    if await is_loading(pool):
        raise UnknownSchema(sql.LOADING)


async def wait_for_load(pool: LanePool) -> None:
    """Return when no dump is half loaded. Raises what `is_loading` does at its first call. Safe to cancel."""
    if not await is_loading(pool):
        return
    _log.warning("waiting for a restore", reason=sql.LOADING)
    await sql.TABLES.wait_until(pool, lambda marks: marks.agree)
    _log.info("the restore is over")

"""The primary of a replicated database is lost, twice, while a platform and a receiver use it. Three real servers.

`nox -s failover` does more of this, and prints figures.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

import pytest

from orbit.mysql.lane import Lane
from orbit.mysql.statement import Statement
from tests.support.database.group import group
from tests.support.database.lanes import PATIENT, PRIVILEGES, closing, settled
from tests.support.database.servers import in_thread
from tests.support.failover.scene import Scene, check
from tests.support.failover.steps import cut_off, killed
from tests.support.processes.waiting import eventually

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from orbit.mysql.dsn import DSN
    from orbit.mysql.transaction import Transaction
    from tests.support.database.group import Member

pytestmark = pytest.mark.long

ROWS = Statement("SELECT COUNT(*) FROM t")
WAITING = "SELECT id FROM performance_schema.processlist WHERE state = 'Executing hook on transaction begin.'"


@pytest.mark.timeout(400)
async def test_nothing_is_lost_or_doubled_when_the_primary_is_cut_off_and_the_next_one_killed(tmp_path: Path) -> None:
    async with in_thread(group()) as members, Scene(members, members.members[0], tmp_path) as scene:
        await cut_off(scene)
        moved = [line for line in scene.receiver.log if line["message"].startswith("the primary of the database")]
        assert len(moved) == 1, "one line says what has happened"

        server = scene.primary.server
        database = await asyncio.to_thread(server.create_database, "late")
        account = await asyncio.to_thread(server.create_account, database, PRIVILEGES)
        table = f"`{database.name}`.t"
        await asyncio.to_thread(scene.primary.sql, f"CREATE TABLE {table} (id INT PRIMARY KEY)")
        async with in_thread(members.behind(table, scene.primary)) as catch_up:
            await asyncio.to_thread(scene.primary.sql, f"INSERT INTO {table} VALUES (1)")
            async with killed(scene):
                new = await asyncio.to_thread(members.primary, but=scene.primary, writable=False)
                await _shows_what_the_old_confirmed(new, account, table, catch_up)
        history = await scene.finish()
    check(history)
    assert len(history.sent) > 100, "otherwise, this proves little"


async def _shows_what_the_old_confirmed(new: Member, account: DSN, table: str, catch_up: Callable[[], None]) -> None:
    """A new primary has received this row, but not applied it. Our sessions wait for it; others do not see it."""

    async def rows(transaction: Transaction) -> int:
        ((count,),) = await transaction.fetch(ROWS)
        return int(count)

    others = await asyncio.to_thread(
        new.sql, "SET SESSION group_replication_consistency = 'EVENTUAL'", f"SELECT COUNT(*) FROM {table}"
    )
    assert others == ((0,),)
    async with closing(Lane(account.with_host(*new.address), PATIENT)) as lane:
        reading = asyncio.create_task(lane.read(rows, budget_s=30))
        await eventually(lambda: asyncio.to_thread(new.sql, f"{WAITING} AND user = '{account.user}'"))
        await asyncio.to_thread(catch_up)
        assert await settled(reading) == 1

"""An embedded node commits nothing while a dump is loaded or after it, and a new one waits for the end."""

from __future__ import annotations

import asyncio
from contextlib import AsyncExitStack
from functools import partial
from typing import NamedTuple

import pytest
from sqlalchemy import NullPool, create_engine

from orbit.mysql import dump_fence
from orbit.mysql.connection.blocking import connect
from orbit.mysql.connection.hosts import Hosts
from orbit.mysql.errors import NotCommitted
from orbit.mysql.pool import LanePool
from orbit.server.records.fence import FIRST, LAST, install, is_half_loaded
from orbit.server.records.migrate import UnknownSchema
from orbit.server.run import fence as module
from orbit.server.run.fence import Fence, is_loading, wait_for_load
from tests.support.database import admin
from tests.support.database.dump import dump, load_table
from tests.support.database.lanes import PATIENCE_S, PATIENT, inserting, settled
from tests.support.processes.waiting import eventually


class Node(NamedTuple):
    fence: Fence
    pool: LanePool
    noticed: list[None]

    async def insert(self, row):
        await self.pool.run(inserting(row), budget_s=PATIENCE_S)

    async def advance(self):
        await self.fence.advance(self.pool)


def installed(dsn):
    creator = partial(connect, dsn, autocommit=False, row_lock_s=20, metadata_lock_s=20)
    with create_engine("mysql+pymysql://", creator=creator, poolclass=NullPool).connect() as connection:
        install(connection)
        return not is_half_loaded(connection)


@pytest.fixture
async def start(lane_db):
    """Start nodes on a database with a fence."""
    assert await asyncio.to_thread(installed, lane_db.dsn)
    async with AsyncExitStack() as stack:

        async def one():
            noticed = []
            fence = Fence(lambda: noticed.append(None))
            pool = LanePool(lane_db.dsn, 4, PATIENT, name="node", hosts=Hosts(lane_db.dsn.hosts, guard=fence.guard))
            return Node(fence, await stack.enter_async_context(pool), noticed)

        yield one


def steps(tables):
    """The statements of a dump, in its order."""
    for name in (FIRST, LAST):
        yield f"ALTER TABLE {name} RENAME TO dropped"
        yield f"CREATE TABLE {name} LIKE dropped"
        yield "DROP TABLE dropped"
        yield f"INSERT INTO {name} VALUES {tables[name][0]}"


@pytest.mark.parametrize("done", [1, 2, 4, 5, 6, 8])
async def test_at_each_step_of_a_load_an_old_node_stops_and_a_new_one_waits(lane_db, start, done):
    old = await start()
    statements = list(steps(await asyncio.to_thread(dump, lane_db.admin)))
    await old.advance()
    for statement in statements[:done]:
        await lane_db.sql(statement)
    with pytest.raises(NotCommitted):
        await old.insert("during")
    new = await start()
    over = done == len(statements)
    before = await asyncio.to_thread(dump, lane_db.admin)
    assert (await is_loading(new.pool), await asyncio.to_thread(installed, lane_db.dsn)) == (not over, over)
    assert await asyncio.to_thread(dump, lane_db.admin) == before

    for statement in statements[done:]:
        await lane_db.sql(statement)
    await new.advance()
    await new.insert("new")
    with pytest.raises(NotCommitted):
        await old.insert("after")
    assert (await lane_db.ids(), old.noticed, new.noticed) == (["new"], [None], [])


async def test_a_node_that_has_missed_the_load_stops_although_another_has_gone_on(lane_db, start):
    old = await start()
    tables = await asyncio.to_thread(dump, lane_db.admin)
    for _ in range(2):
        await old.advance()
    for name in (FIRST, LAST):
        await asyncio.to_thread(load_table, lane_db.admin, name, tables[name])
    await (await start()).advance()
    with pytest.raises(NotCommitted):
        await old.insert("late")


async def test_a_dump_with_the_same_number_from_before_another_restore_is_noticed(lane_db, start):
    older = await asyncio.to_thread(dump, lane_db.admin)
    await (await start()).advance()
    newer = await asyncio.to_thread(dump, lane_db.admin)
    for name in (FIRST, LAST):
        await asyncio.to_thread(load_table, lane_db.admin, name, older[name])
    await (node := await start()).advance()
    await asyncio.to_thread(load_table, lane_db.admin, FIRST, newer[FIRST])
    assert await is_loading(node.pool)


async def test_a_start_waits_until_the_last_table_is_loaded(lane_db, start, monkeypatch):
    monkeypatch.setattr(dump_fence, "LOOK_S", 0.01)
    tables = await asyncio.to_thread(dump, lane_db.admin)
    await (node := await start()).advance()
    await asyncio.to_thread(load_table, lane_db.admin, FIRST, tables[FIRST])
    looks, read = [], dump_fence.FenceTables.read

    async def counted(fence, pool):
        looks.append(await read(fence, pool))
        return looks[-1]

    monkeypatch.setattr(dump_fence.FenceTables, "read", counted)
    waiting = asyncio.create_task(wait_for_load(node.pool))
    await eventually(lambda: asyncio.sleep(0, len(looks) > 2))
    assert not waiting.done()
    await asyncio.to_thread(load_table, lane_db.admin, LAST, tables[LAST])
    await settled(waiting)


async def test_without_both_tables_a_start_fails_and_a_migration_makes_a_new_fence(lane_db, start):
    await lane_db.sql(f"DROP TABLE {FIRST}, {LAST}")
    node = await start()
    with pytest.raises(UnknownSchema):
        await wait_for_load(node.pool)
    assert await asyncio.to_thread(installed, lane_db.dsn)
    await node.insert("a")


async def test_other_nodes_and_routine_work_stop_nothing(lane_db, start):
    nodes = [await start(), await start()]

    async def busy(node, name):
        for turn in range(25):
            await asyncio.gather(node.advance(), node.insert(f"{name}{turn}"), node.insert(f"{name}{turn}+"))

    await asyncio.gather(busy(nodes[0], "a"), busy(nodes[1], "b"))
    await lane_db.sql(f"OPTIMIZE TABLE {FIRST}, t, {LAST}")
    await admin.disconnect(lane_db.admin, lane_db.dsn.user)
    for node in nodes:
        await node.pool.run_again(inserting(f"again{id(node)}"), budget_s=PATIENCE_S)
    assert (len(await lane_db.ids()), nodes[0].noticed, nodes[1].noticed) == (102, [], [])


async def test_the_fence_is_raised_at_the_start_after_work_and_at_the_end(lane_db, start, monkeypatch):
    monkeypatch.setattr(module, "AFTER_WORK_S", 0.01)
    monkeypatch.setattr(module, "AT_REST_S", 3_600)
    node = await start()
    numbers = partial(lane_db.sql, f"SELECT number FROM {LAST}")
    async with node.fence.raising(node.pool):
        await eventually(lambda: asyncio.sleep(0, node.pool.tally.committed))
        assert await numbers() == [(1,)]
        await node.insert("a")
        await eventually(numbers, [(2,)].__eq__)
    assert await numbers() == [(3,)]

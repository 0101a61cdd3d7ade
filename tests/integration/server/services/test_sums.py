"""The sums of ended tasks agree with the tasks."""

import asyncio
from datetime import timedelta

import pytest

from orbit.mysql.errors import CommitUnconfirmed
from orbit.server.records import sums as records
from orbit.server.run import sweep
from orbit.server.services import sums
from tests.support.database.admin import session, sql
from tests.support.platform.deliveries import Shop, open_node
from tests.support.platform.history import add_ended
from tests.support.platform.nodes import running_node
from tests.support.processes.waiting import eventually
from toxiproxy import DropCommitOk, End, MySQLProxy

pytestmark = pytest.mark.oceanbase

PLAIN = """
    SELECT TO_SECONDS(updated_at) DIV {0}, handler, t.state, COUNT(*), COUNT(started_at),
        SUM(IF(attempt_count, MOD(RIGHT(task_id, 12), 5) * 1000, 0)),
        MAX(IF(attempt_count, MOD(RIGHT(task_id, 12), 5) * 1000, 0)),
        SUM(attempt_count) * 2000, MAX(attempt_count) * 2000
    FROM tasks AS t LEFT JOIN attempts USING (task_id)
    WHERE t.queue_id = %s AND t.state <> 'WAITING' AND updated_at >= %s AND updated_at < %s GROUP BY 1, 2, 3
"""
SUMMED = """
    SELECT TO_SECONDS(begins_at) DIV {0}, handler, state, ended, started, waited_ms, waited_max_ms, ran_ms, ran_max_ms
    FROM task_sums WHERE queue_id = %s AND period_s = {0}
"""


@pytest.fixture
async def shop(platform_dsn, monkeypatch):
    """A queue with 600 tasks of the last 28 hours, of which always three have ended at the same time."""
    monkeypatch.setattr(sums, "STEP", 40)
    platform = open_node(platform_dsn)
    shop = await Shop.open(platform, platform_dsn)
    await add_ended(platform_dsn, *await shop.submit(), range(600), ago_s="n DIV 3 * 500")
    yield shop
    await platform.pool.close()


async def assert_right(dsn, shop):
    ((until,),) = await sql(dsn, "SELECT counted_until FROM sum_watermarks WHERE name = 'finished'")
    for window, (length_s, _) in records.PERIODS.items():
        first = records.first_period(window, until)
        plain = await sql(dsn, PLAIN.format(length_s), shop.caller.queue_id, first, until)
        assert plain
        assert sorted(await sql(dsn, SUMMED.format(length_s), shop.caller.queue_id)) == sorted(plain)


async def test_two_nodes_at_once_count_each_task_once(platform_dsn, shop):
    other = open_node(platform_dsn)
    await asyncio.gather(*(sums.add_up(one.pool, 30) for one in (shop.platform, other, shop.platform, other)))
    await other.pool.close()
    await assert_right(platform_dsn, shop)


async def test_a_later_pass_adds_new_tasks_and_deletes_old_sums(platform_dsn, shop, monkeypatch):
    with monkeypatch.context() as earlier:
        earlier.setattr(sums, "BEHIND", timedelta(hours=2))
        await sums.add_up(shop.platform.pool, 30)
    await sums.add_up(shop.platform.pool, 30)
    await assert_right(platform_dsn, shop)


async def test_a_step_whose_commit_got_no_answer_is_not_added_twice(platform_dsn, shop):
    async with MySQLProxy(*platform_dsn.hosts[0]) as proxy:
        platform = open_node(platform_dsn.with_host("127.0.0.1", proxy.port))
        await sql(platform_dsn, "DELETE FROM tasks WHERE queue_id <> %s", shop.caller.queue_id)
        proxy.arm(DropCommitOk(End.RST, nth=2))
        with pytest.raises(CommitUnconfirmed):
            await sums.add_up(platform.pool, 30)
        assert await sql(platform_dsn, "SELECT 1 FROM task_sums WHERE queue_id = %s", shop.caller.queue_id)
        await sums.add_up(platform.pool, 30)
        await platform.pool.close()
    await assert_right(platform_dsn, shop)


async def test_it_waits_for_no_locked_task(platform_dsn, shop):
    async with session(platform_dsn) as other:
        await other.sql("BEGIN")
        assert await other.sql("SELECT 1 FROM tasks LEFT JOIN attempts USING (task_id) FOR UPDATE")
        await sums.add_up(shop.platform.pool, 30)
    await assert_right(platform_dsn, shop)


async def test_a_node_counts_by_itself(platform_dsn, shop, monkeypatch):
    monkeypatch.setattr(sweep, "SUM_EVERY_S", 0.05)
    async with running_node(platform_dsn):
        await eventually(lambda: sql(platform_dsn, SUMMED.format(3600), shop.caller.queue_id), bool)

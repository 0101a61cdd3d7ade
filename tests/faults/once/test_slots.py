"""A task with `once` is an ordinary task of its worker: it has a child, a slot, a queue and retries."""
# ruff: noqa: F811 - the fixture `site` is imported

import pytest

from receiver.receipts.records.receipts import PAGE_SIZE
from tests.support.django_once.site import KINDS, UNSUCCESSFUL, rows_of_import, site  # noqa: F401
from tests.support.processes.waiting import eventually

pytestmark = pytest.mark.long

SLOTS = 12
BACKLOG = 20 * SLOTS
ONE_ROW = [(0, 0)]


@pytest.fixture(scope="module", autouse=True)
async def worker(site):
    async with site.working("-c", str(SLOTS), "-Q", "celery,bulk,default") as process:
        yield process


@pytest.fixture(scope="module")
async def narrow(site):
    async with site.working("-c", "1", "-Q", "narrow") as process:
        yield process


async def until_submitted(site):
    await eventually(lambda: site.column("SELECT 1 FROM receiver_outbox WHERE state = 'waiting' LIMIT 1"), [].__eq__)


async def run_another_task(site, name):
    await site.send(f"whole.delay({name!r})")
    await site.points.reached(f"{name}.0.committed")


async def test_a_process_that_dies_just_after_the_commit_leaves_one_row(site):
    site.points.order("crash", "dying.7.committed")
    async with site.succeeding():
        await site.send("result = whole.delay('dying', 7)")

    assert site.points.has_fired("crash", "dying.7.committed")
    assert (await site.rows("dying"), site.points.calls("dying")) == ([(7, 0)], [7])
    await site.send("assert result.result == 7")


async def test_a_task_can_take_longer_than_the_transaction_of_a_result(site):
    async with site.succeeding():
        await site.send("whole.delay('slow', seconds=8)")

    assert (await site.rows("slow"), site.points.calls("slow")) == (ONE_ROW, [0])


async def test_a_crash_only_ends_its_own_child(site, worker):
    others = [f"beside.{step}" for step in range(3)]
    site.points.order("crash", "crashing.0")
    async with site.succeeding():
        with site.points.holding(*others):
            await site.send("for step in range(3): whole.delay('beside', step)")
            for point in others:
                await site.points.reached(point)
            await run_another_task(site, "crashing")

    assert (await site.writers("crashing"), site.points.calls("crashing")) == ([worker.pid], [0, 0])
    assert (await site.writers("beside"), sorted(site.points.calls("beside"))) == ([worker.pid] * 3, [0, 1, 2])


async def test_every_slot_can_have_an_open_transaction(site):
    points = [f"wide.{step}" for step in range(SLOTS)]
    async with site.succeeding():
        with site.points.holding(*points):
            await site.send(f"for step in range({SLOTS}): whole.delay('wide', step)")
            for point in points:
                await site.points.reached(point)
            assert await site.rows("wide") == []

    assert await site.rows("wide") == [(step, 0) for step in range(SLOTS)]


async def test_a_chain_in_another_queue_gets_ahead_of_a_backlog(site):
    async with site.succeeding():
        with site.points.holding("backlog.0"):
            await site.send(f"for _ in range({BACKLOG}): whole.apply_async(('backlog', 0, 1), queue='bulk')")
            await until_submitted(site)
            await site.send("(whole.si('chain', 0) | whole.si('chain', 1) | whole.si('chain', 2)).delay()")

    order = [point for point, _ in site.points.passed()]
    assert order[: order.index("chain.2.committed")].count("backlog.0") < BACKLOG / 2
    assert (await site.rows("backlog"), site.points.calls("chain")) == (ONE_ROW * BACKLOG, [0, 1, 2])


async def test_a_queue_with_one_slot_runs_one_at_a_time_and_only_in_its_worker(site, narrow):
    async with site.succeeding():
        await site.send("for _ in range(10): whole.apply_async(('single', 0, 0.05), queue='narrow')")

    assert site.points.passed("single.") == [("single.0", narrow.pid), ("single.0.committed", narrow.pid)] * 10


@pytest.mark.usefixtures("narrow")
async def test_in_a_paused_queue_only_the_running_task_commits(site):
    running = "SELECT task_id FROM orbit_tasks WHERE state = 'RUNNING'"
    async with site.succeeding():
        with site.points.holding("paused.0"):
            await site.send("for _ in range(10): whole.apply_async(('paused',), queue='narrow')")
            await site.points.reached("paused.0")
            await site.manage("orbit", "queue", "pause", "-Q", "narrow")
        await eventually(lambda: site.column(running), [].__eq__)
        await run_another_task(site, "unpaused")
        assert (await site.rows("paused"), site.points.calls("paused")) == (ONE_ROW, [0])
        await site.manage("orbit", "queue", "resume", "-Q", "narrow")

    assert await site.rows("paused") == ONE_ROW * 10


async def test_a_retry_from_inside_is_sent_although_its_call_is_rolled_back(site):
    async with site.succeeding():
        await site.send("retrying.delay('retrying')")

    assert (await site.rows("retrying"), site.points.calls("retrying")) == ([(1, 0)], [0, 1])


@pytest.mark.parametrize("kind", KINDS)
async def test_each_retry_by_an_operator_skips_the_finished_steps(site, kind):
    known = set(await site.column(UNSUCCESSFUL))
    for step in (1, 3):
        site.points.order("fail", f"{kind}.{step}")
    await site.send(f"send_steps({kind!r}, {kind!r}, 5, repeats=False)")
    for step in (1, 3):
        await site.until_idle()
        assert len(await site.rows(kind)) == step
        (failed,) = set(await site.column(UNSUCCESSFUL)) - known
        known.add(failed)
        await site.manage("orbit", "task", "retry", failed)
    await site.until_idle()

    assert (await site.rows(kind), site.points.calls(kind)) == (rows_of_import(5), [0, 1, 1, 2, 3, 3, 4])


async def test_more_finished_steps_than_one_query_returns_are_skipped(site):
    last = PAGE_SIZE + 100
    site.points.order("crash", f"many.{last}")
    async with site.succeeding():
        await site.send(f"celery_steps.delay('many', {last + 1})")

    assert await site.rows("many") == rows_of_import(last + 1)
    assert site.points.calls("many") == [*range(last + 1), last]

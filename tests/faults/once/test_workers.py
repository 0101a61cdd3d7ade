"""A task with `once` loses its worker, and another one takes over."""
# ruff: noqa: F811 - the fixture `site` is imported

import os
import signal
from contextlib import AsyncExitStack, ExitStack

import pytest

from tests.support.celery_compared.systems import running_redis
from tests.support.django_once.site import KINDS, frozen, rows_of_import, said, site  # noqa: F401
from tests.support.processes.waiting import eventually, until
from tests.support.receiver.fixtures.process import ReceiverProcess

pytestmark = pytest.mark.long

POOLS = pytest.mark.parametrize("pool", ["--processes", "--threads"])


async def import_until_third_step(site, names):
    for kind, name in zip(KINDS, names, strict=True):
        await site.send(f"send_steps({kind!r}, {name!r}, 5)")
        await site.points.reached(f"{name}.2")


async def stop(worker):
    worker.send(signal.SIGTERM)
    assert (await worker.ended())[0] == 0


@POOLS
async def test_at_sigterm_each_kind_of_task_finishes_its_step_and_goes_on_in_another_worker(site, pool):
    names = [f"deployed-{kind}{pool}" for kind in KINDS]
    for name in names:
        site.points.order("await_sigterm", f"{name}.2")
    async with site.working("-c", "3", pool) as old:
        await import_until_third_step(site, names)
        await stop(old)
    async with site.working("-c", "3", pool) as new:
        await site.until_idle()
        await stop(new)

    for name in names:
        assert (await site.rows(name), site.points.calls(name)) == (rows_of_import(5), [0, 1, 2, 3, 4])
        assert await site.writers(name) == [old.pid] * 3 + [new.pid] * 2
    assert not said(old, "Traceback")


@POOLS
async def test_a_frozen_worker_loses_its_receipts_and_writes_nothing_when_it_wakes(site, pool):
    names = [f"frozen-{kind}{pool}" for kind in KINDS]
    async with site.working("-c", "3", pool) as old, AsyncExitStack() as workers:
        with ExitStack() as freeze:
            with site.points.holding(*(f"{name}.2" for name in names)):
                await import_until_third_step(site, names)
                new = await workers.enter_async_context(site.working("-c", "3", pool))
                freeze.enter_context(frozen(old.pid))
            await site.until_idle()
        await stop(old)
        await stop(new)

    assert said(new, "ending MySQL session") == len(names)
    for name in names:
        assert (await site.rows(name), site.points.calls(name)) == (rows_of_import(5), [0, 1, 2, 2, 3, 4])
        assert await site.writers(name) == [old.pid] * 2 + [new.pid] * 3


async def test_a_child_that_wakes_after_its_receipt_was_removed_writes_nothing(site):
    receipts = "SELECT step FROM receiver_receipts WHERE celery_id = 'late'"
    async with site.working("-c", "1") as old:
        with ExitStack() as freeze:
            with site.points.holding("late.0"):
                await site.send("watched.apply_async(('late',), task_id='late')")
                await site.points.reached("late.0")
                freeze.enter_context(frozen(old.pid))
            ((process, _),) = site.points.passed("late.process.")
            async with site.working("-c", "1", RECEIVER_RETENTION="1s") as new:
                await site.points.reached("late.0.committed")
                await eventually(lambda: site.column(receipts), [].__eq__)
                await stop(new)
            os.kill(int(process.rpartition(".")[2]), signal.SIGCONT)  # so it wins the race against its worker
            await until(lambda: old.pid in site.points.workers_at("late.ended"))

    assert await site.writers("late") == [new.pid]


@pytest.fixture
def redis(tmp_path):
    with running_redis(tmp_path) as url:
        yield url


@pytest.mark.medium
async def test_celery_worker_refuses_it_until_a_setting_accepts_a_plain_transaction(site, redis):
    tasks = "tests.support.django_once.tasks"
    command = ("-A", f"{tasks}:celery", "worker", "-c", "1", "--without-mingle")
    variables = site.variables | {"SITE_BROKER": redis}
    receipts = await site.column("SELECT COUNT(*) FROM receiver_receipts")

    sending = f"from {tasks} import whole, in_thread; whole.delay('refused'); in_thread.delay('refused')"
    await site.manage("shell", "-c", sending, SITE_BROKER=redis)
    async with ReceiverProcess(*command, variables=variables, module="celery") as worker:
        try:
            await until(lambda: said(worker, "raised unexpected: RuntimeError") == 2)
        finally:
            await stop(worker)  # its child would survive SIGKILL
    assert said(worker, "receiver_accept_unprotected_once")
    assert await site.rows("refused") == []

    site.points.order("fail", "plain.1")
    sending = f"from {tasks} import whole; [whole.delay('plain', step) for step in range(3)]"
    await site.manage("shell", "-c", sending, SITE_BROKER=redis)
    async with ReceiverProcess(*command, variables=variables | {"SITE_GOES_BACK": "1"}, module="celery") as worker:
        try:
            await site.points.reached("plain.2.committed")
        finally:
            await stop(worker)
    assert await site.rows("plain") == [(0, 0), (2, 0)]
    assert await site.column("SELECT COUNT(*) FROM receiver_receipts") == receipts

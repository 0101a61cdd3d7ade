"""The COMMIT of `once(session=...)` fails. Only the application's engine passes the proxy."""
# ruff: noqa: F811 - the fixture `shop` is imported

import asyncio
from contextlib import suppress

import pytest

from receiver import once
from tests.support.database.admin import sql
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.once_sessions import Sessions, Word, crash_first, shop, shop_dsn  # noqa: F401
from toxiproxy import CutBeforeCommit, DelayCommitOk, DropCommitOk, End, HoldCommit, MySQLProxy, ReplaceCommitOk

LONG = pytest.mark.long
INSERTING = "SELECT ID FROM information_schema.PROCESSLIST WHERE INFO LIKE 'INSERT INTO %receiver_receipts%'"


@pytest.fixture
async def proxy(shop):
    async with MySQLProxy(*shop.dsn.hosts[0]) as started:
        yield started


@pytest.mark.parametrize("kind", ["flask", "async", pytest.param("maker", marks=LONG)])
@pytest.mark.parametrize(
    ("fault", "calls"),
    [
        pytest.param(DropCommitOk(End.FIN), 1, id="ok_lost"),
        pytest.param(CutBeforeCommit(End.RST), 2, id="commit_lost", marks=LONG),
        pytest.param(DropCommitOk(End.RST, keep_bytes=5), 1, id="ok_torn", marks=LONG),
        pytest.param(ReplaceCommitOk(1180), 1, id="error_for_ok", marks=LONG),
        pytest.param(ReplaceCommitOk(1213), 1, id="deadlock_for_ok", marks=LONG),
    ],
)
async def test_an_unconfirmed_commit_writes_its_rows_once(shop, proxy, kind, fault, calls):
    await check(shop, proxy.arm(fault), Sessions(kind, shop.dsn.with_host("127.0.0.1", proxy.port)), calls)


@LONG
@pytest.mark.parametrize("kind", ["flask", "maker"])
@pytest.mark.parametrize(("fault", "calls"), [(DelayCommitOk(6), 1), (CutBeforeCommit(End.SILENCE), 2)])
async def test_a_commit_that_times_out_writes_its_rows_once(shop, proxy, kind, fault, calls):
    sessions = Sessions(kind, shop.dsn.with_host("127.0.0.1", proxy.port), connect_args={"read_timeout": 3})
    await check(shop, proxy.arm(fault), sessions, calls)


@LONG
async def test_the_next_insert_waits_for_a_commit_that_is_still_under_way(shop, proxy):
    sessions = Sessions("flask", shop.dsn.with_host("127.0.0.1", proxy.port), connect_args={"read_timeout": 3})
    release = asyncio.Event()
    armed = proxy.arm(HoldCommit(release))
    checking = asyncio.create_task(check(shop, armed, sessions, 1))
    try:
        await armed.wait(30)
        await eventually(lambda: sql(shop.dsn, INSERTING))
    finally:
        release.set()
        await checking  # the task would wait for ever for a proxy that has closed


async def check(shop, armed, sessions, calls):
    called = []

    def save(session):
        session.add(Word(word="a"))
        session.commit()
        called.append(True)
        return len(called)

    assert await asyncio.to_thread(shop.in_task, sessions, lambda: sessions.once(save)) == calls
    await armed.wait(1)
    assert (await committed(shop), len(called)) == (("a", 1), calls)


async def committed(shop):
    return await asyncio.to_thread(lambda: (shop.words(), shop.receipts()))


@LONG
@pytest.mark.parametrize("fault", [DelayCommitOk(5), CutBeforeCommit(End.SILENCE)])
async def test_the_next_attempt_settles_a_cancelled_commit(shop, proxy, fault):
    through, options = shop.dsn.with_host("127.0.0.1", proxy.port), {"init_command": "SET innodb_lock_wait_timeout = 1"}
    sessions, armed, steps = Sessions("async", through, connect_args=options), proxy.arm(fault), []

    @once(session=sessions.factory)
    async def save(session):
        session.add(Word(word="a"))

    async def cancellable():
        steps.append(asyncio.create_task(save()))
        with suppress(asyncio.CancelledError):
            await steps[-1]
        assert sessions.engine.pool.checkedout() == 0
        await sessions.engine.dispose()

    def work():
        asyncio.run(cancellable())
        crash_first()

    running = asyncio.create_task(asyncio.to_thread(shop.in_task, sessions, work))
    await armed.wait(30)
    steps[0].get_loop().call_soon_threadsafe(steps[0].cancel)
    await running
    assert ([step.cancelled() for step in steps], await committed(shop)) == ([True, False], ("a", 1))

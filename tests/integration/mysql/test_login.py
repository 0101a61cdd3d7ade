"""A DSN whose password comes from a source that can fail or hang."""

import asyncio
import os
import threading

import pytest

from orbit.mysql import login
from orbit.mysql.dsn import DSN, SSLMode
from orbit.mysql.errors import NotCommitted
from orbit.mysql.lane import Lane
from tests.support.database.lanes import BUDGET_S, PATIENT, inserting

pytestmark = pytest.mark.older_mysql

PLAIN = DSN.parse("mysql://user@127.0.0.1/shop")


class Source:
    """It answers with `text`, or raises if that is None. While `open` is not set, it hangs."""

    def __init__(self):
        self.text, self.calls = None, 0
        self.open, self.entered = threading.Event(), threading.Event()
        self.open.set()

    def __call__(self):
        self.calls += 1
        self.entered.set()
        self.open.wait()
        if self.text is None:
            raise ValueError("the service: is away")
        return self.text


@pytest.fixture
def source():
    source = Source()
    yield source
    source.open.set()


def without_password(dsn, source):
    return dsn.with_account(dsn.user, "").following(source, "the service")


async def insert(dsn, key, budget_s=BUDGET_S):
    async with Lane(dsn, PATIENT) as lane:
        await lane.run(inserting(key), budget_s=budget_s)


async def test_a_source_that_fails_is_named_and_its_last_answer_stands_in(lane_db, source):
    dsn = without_password(lane_db.dsn, source)
    with pytest.raises(NotCommitted, match="the service: is away"):
        await insert(dsn, "refused")
    source.text = lane_db.dsn.render()
    await insert(dsn, "answered")
    source.text = None
    await insert(dsn, "earlier")
    assert (await lane_db.ids(), source.calls) == (["answered", "earlier"], 3)


async def test_a_source_that_hangs_holds_up_neither_the_loop_nor_a_later_call(lane_db, source, monkeypatch):
    dsn = without_password(lane_db.dsn, source)
    hanging, source.open = source.open, threading.Event()
    monkeypatch.setattr(login, "ANSWER_S", 0.05)
    with pytest.raises(NotCommitted, match="the service: has not given"):
        await insert(dsn, "refused")
    await asyncio.to_thread(source.entered.wait, 30)
    monkeypatch.setattr(login, "ANSWER_S", 60)
    hanging, source.open, source.text = source.open, hanging, lane_db.dsn.render()
    await insert(dsn, "answered")
    hanging.set()
    assert (await lane_db.ids(), source.calls) == (["answered"], 2)


async def test_connections_at_the_same_time_share_one_call(source):
    dsn, deadline = PLAIN.following(source, "the service"), asyncio.get_running_loop().time() + 60
    source.text = "mysql://other:token@127.0.0.1/shop?ssl_mode=REQUIRED"
    source.open.clear()
    first, second = (asyncio.create_task(dsn.before(deadline)) for _ in range(2))
    await asyncio.sleep(0)
    first.cancel()
    source.open.set()
    found = await second
    assert (found.user, found.password, found.ssl.mode, source.calls) == ("other", "token", SSLMode.REQUIRED, 1)


async def test_a_cancellation_that_arrives_with_the_answer_is_not_lost(source):
    dsn, deadline = PLAIN.following(source, "the service"), asyncio.get_running_loop().time() + 60
    source.text = PLAIN.render()
    source.open.clear()
    waiting = asyncio.create_task(dsn.before(deadline))
    await asyncio.sleep(0)
    source.open.set()
    for thread in threading.enumerate():
        if thread.name == "mysql-login":
            thread.join()  # now the loop has the answer, but has not passed it on
    await asyncio.sleep(0)
    waiting.cancel()
    await asyncio.wait([waiting])
    assert waiting.cancelled()


async def test_a_fork_inherits_no_lock_of_a_running_call():
    lock, entered, forking = threading.Lock(), threading.Event(), threading.Event()

    def locking():
        with lock:
            entered.set()
            forking.wait(30)
        return PLAIN.render()

    def fork():
        entered.wait(30)
        forking.set()
        if (pid := os.fork()) == 0:
            os._exit(lock.locked())
        return os.waitpid(pid, 0)[1]

    _, status = await asyncio.gather(asyncio.to_thread(PLAIN.following(locking, "it").now), asyncio.to_thread(fork))
    assert status == 0

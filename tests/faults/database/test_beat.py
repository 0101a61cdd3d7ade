"""Three workers with `--beat` send each due run once, through kills, freezes, a silent failover and a deploy.

One fleet has Celery's default scheduler and no Django, and one has django-celery-beat. They go through the faults at
the same time, because most of it is waiting. Run it with `-s` to see how long each takeover has taken.

"Each due run once" means:

- A crontab for every minute has exactly one run in each minute. No takeover lasts so long that two become one.
- An interval has no two runs within its length. Those that are due while nobody is in charge become one, as in Celery.
- The scheduler has counted exactly the runs that have happened, so none is lost or sent without its record.
"""

import asyncio
import os
import signal
import time
from collections import Counter
from itertools import pairwise

import pytest

from tests.support.beat_fleet.app import DECIDED, INTERVAL_S, WRITTEN
from tests.support.beat_fleet.fleet import SIZE, Fleet
from tests.support.database.group import group
from tests.support.database.servers import in_thread
from tests.support.failover.front import Front
from tests.support.processes.waiting import is_alive, until
from tests.support.receiver.fixtures.process import message

pytestmark = pytest.mark.long

TAKEOVER_S = 30
AT_ONCE_S = 10
"""A lease that its holder had not given up would last longer."""
STOP = "clean stop"


@pytest.mark.timeout(1200)
async def test_each_due_run_is_sent_once(tmp_path):
    async with in_thread(group()) as servers, Front(servers.members[0].address) as front:
        first = servers.members[0]
        async with (
            await new_fleet(first.server, front, tmp_path / "plain", with_django=False) as plain,
            await new_fleet(first.server, front, tmp_path / "django", with_django=True) as django,
        ):
            fleets = (plain, django)
            # A fault while sending waits for the next minute to begin. The other steps fill the time in between.
            for step in (begin, freeze_while_sending, freeze_after_deciding, kill_while_sending, deploy):
                await for_each(fleets, step)
            await fail_over_while_sending(fleets, servers, front)
            found = await for_each(fleets, Fleet.finish)
            for fleet, runs in zip(fleets, found, strict=True):
                print(fleet.name, Counter(one["entry"] for one in runs), takeovers(fleet, runs))
            for fleet, runs in zip(fleets, found, strict=True):
                check(fleet, runs, await fleet.counted())


async def new_fleet(server, front, folder, *, with_django):
    database = await asyncio.to_thread(server.create_database, "fleet")
    account = await asyncio.to_thread(server.create_account, database, ["ALL PRIVILEGES"])
    return Fleet(database.admin, account.with_host("127.0.0.1", front.port), folder, with_django=with_django)


async def for_each(fleets, step):
    async with asyncio.TaskGroup() as running:
        steps = [running.create_task(step(one)) for one in fleets]
    return [one.result() for one in steps]


async def begin(fleet):
    await fleet.install()
    for _ in range(SIZE):
        await fleet.start()
    holder, status = await fleet.in_charge(), await fleet.status()
    assert (status["beat_in_charge"], status["problems"]) == (holder, [])
    assert next(one["last_run_at"] for one in status["beat_entries"] if one["name"] == "often")


async def kill_while_sending(fleet):
    holder = await fleet.in_charge()
    await fleet.trap("minutely", WRITTEN)
    fleet.begins("kill while sending", holder)
    await fleet.kill(holder)
    await fleet.in_charge(but=holder)


async def deploy(fleet):
    """Replace the worker that is in charge."""
    await fleet.start()
    holder = await fleet.in_charge()
    fleet.begins(STOP, holder)
    await fleet.stop(holder)


async def freeze_after_deciding(fleet):
    """It has no transaction that MySQL could end, so only the check of its lease keeps it from sending."""
    await freeze(fleet, "freeze after deciding", "often", DECIDED)


async def freeze_while_sending(fleet):
    await freeze(fleet, "freeze while sending", "minutely", WRITTEN)


async def freeze(fleet, fault, task, point):
    holder = await fleet.in_charge()
    scheduler = await fleet.trap(task, point)
    fleet.begins(fault, holder)
    async with fleet.frozen(holder):
        successor = await fleet.in_charge(but=holder)
        os.kill(scheduler, signal.SIGCONT)  # before its worker, which would kill it before it has tried to send
        await until(lambda: not is_alive(scheduler))
    await fleet.workers[holder].logged(message("scheduler gave up its turn"))
    assert await fleet.in_charge() == successor, f"{fleet.name}: the one that has woken up has taken its turn back"


async def fail_over_while_sending(fleets, servers, front):
    """The primary stops without closing a connection. Each scheduler sends its COMMIT into this silence."""
    old = servers.members[0]
    await for_each(fleets, Fleet.in_charge)
    await asyncio.sleep(max(0, 5 - (time.time() + 1) % 60))  # not as a minute begins: both traps must spring in one
    tripped = await for_each(fleets, lambda fleet: fleet.trap("minutely", WRITTEN))
    await asyncio.to_thread(old.control.pause)
    try:
        for pid in tripped:
            os.kill(pid, signal.SIGCONT)
        new = await asyncio.to_thread(servers.primary, but=old)
        front.turn(new.address, end=False)
        for fleet in fleets:
            fleet.admin = new.control.admin.with_database(fleet.admin.database)
            fleet.begins("new primary", None)
        await for_each(fleets, Fleet.in_charge)
    finally:
        await asyncio.to_thread(old.control.kill)


def takeovers(fleet, runs):
    """Return the seconds from each fault until a worker other than the one that it has hit has sent a run."""
    return {
        fault: round(next(one["sent_at"] for one in runs if one["sent_at"] > at and one["sent_by"] != hit) - at, 1)
        for fault, (at, hit) in fleet.faults.items()
    }


def check(fleet, runs, counted):
    minutes = [int(one["sent_at"] // 60) for one in runs if one["entry"] == "minutely"]
    assert minutes == list(range(minutes[0], minutes[-1] + 1)), fleet.name
    assert minutes[0] <= runs[0]["sent_at"] // 60 + 1, fleet.name
    assert minutes[-1] >= fleet.faults["new primary"].at // 60, fleet.name

    # The scheduler reads its clock a moment before the task is stamped, and under load that moment varies.
    gaps = [after - before for before, after in pairwise(one["sent_at"] for one in runs if one["entry"] == "often")]
    assert min(gaps) > INTERVAL_S / 2, fleet.name

    assert Counter(one["entry"] for one in runs) == counted, fleet.name
    assert fleet.unsent.isdisjoint(one["task_id"] for one in runs), fleet.name
    for fault, seconds in takeovers(fleet, runs).items():
        assert seconds < (AT_ONCE_S if fault == STOP else TAKEOVER_S), (fleet.name, fault)

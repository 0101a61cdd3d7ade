"""The probe's own COMMIT: MySQL writes it to its logs, and nothing in the tables shows it."""

from __future__ import annotations

import asyncio
from dataclasses import replace

import pytest

from orbit.mysql.errors import CommitUnconfirmed, NotCommitted
from tests.support.database.binlog import log_position
from tests.support.processes.waiting import DEADLINE_S
from tests.support.receiver.fixtures.database import PATIENT, ReceiverDatabase
from tests.support.timeouts import timing_out
from tests.support.wire.events import an_event
from toxiproxy import HoldCommit, MySQLProxy


async def test_it_is_written_to_the_binary_log_and_leaves_every_row_as_it_was(receiver: ReceiverDatabase) -> None:
    store = receiver.store()
    for number in range(3):
        await store.apply(an_event(number, version=number + 1))
    before, logged = (await receiver.inbox(), await receiver.views()), await log_position(receiver.dsns.admin)
    assert await receiver.probe().prove_commit()
    assert await log_position(receiver.dsns.admin) > logged
    assert (await receiver.inbox(), await receiver.views()) == before


async def test_without_an_event_there_is_nothing_to_commit(receiver: ReceiverDatabase) -> None:
    assert not await receiver.probe().prove_commit()
    await receiver.store(consumer_name="other").apply(an_event(1))
    assert not await receiver.probe().prove_commit()
    assert len(await receiver.inbox()) == 1


@pytest.mark.oceanbase
async def test_it_fails_while_commits_get_no_answer_although_a_rehearsal_passes(receiver: ReceiverDatabase) -> None:
    await receiver.store().apply(an_event(1))
    before, release = await receiver.inbox(), asyncio.Event()
    async with MySQLProxy(*receiver.dsns.run.hosts[0]) as proxy:
        held = proxy.arm(HoldCommit(release))
        times = replace(PATIENT, commit_s=41, row_lock_s=1)
        probe = receiver.probe(dsn=receiver.dsns.run.with_host("127.0.0.1", proxy.port), times=times)
        async with timing_out(times.commit_s, after=held):
            with pytest.raises(CommitUnconfirmed):
                await probe.prove_commit(budget_s=60)
        await probe.rehearse()
        # The abandoned session still holds the row: the next probe waits for it instead of leaving one more behind.
        with pytest.raises(NotCommitted) as raised:
            await probe.prove_commit()
        assert raised.value.errno == 1205
        release.set()
        await held.wait_finished(DEADLINE_S)
        assert await probe.prove_commit()
    assert await receiver.inbox() == before


@pytest.mark.parametrize("events", [1, 2, 20])
async def test_others_start_while_the_commit_of_one_start_hangs(receiver: ReceiverDatabase, events: int) -> None:
    store, release = receiver.store(), asyncio.Event()
    for number in range(events):
        await store.apply(an_event(number, version=number + 1))
    async with MySQLProxy(*receiver.dsns.run.hosts[0]) as proxy:
        held = proxy.arm(HoldCommit(release))
        first = receiver.probe(dsn=receiver.dsns.run.with_host("127.0.0.1", proxy.port), times=PATIENT)
        hanging = asyncio.create_task(first.prove_commit(budget_s=60))
        await held.wait(DEADLINE_S)
        passed = {name: await check() for name, check in receiver.probe().checks().items()}
        assert passed["COMMIT"] is (events > 1)
        release.set()
        assert await hanging

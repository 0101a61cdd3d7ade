"""A runner submits a task itself, and something fails. The task runs once, and needs no review.

Like the outbox's relay, the tests submit by HTTP if the runner has not got the task's id.
"""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import dataclass
from urllib.parse import urlsplit

import pytest
from msgspec import Raw

from orbit.protocol.json.values import new_id
from orbit.protocol.limits import Limits
from orbit.protocol.worker.frames import SUBPROTOCOL
from orbit.sdk import OrbitClient, WorkerRunner
from orbit.sdk.runner.service import worker_of
from orbit.server.services.workers.new_tasks import kind_of
from tests.support.platform.clients import saved, task
from tests.support.platform.nodes import resting_node
from tests.support.platform.rows import rows
from tests.support.processes.waiting import DEADLINE_S, eventually, until
from tests.support.sdk.runners import counted, quick, running
from tests.support.timeouts import timing_out
from tests.support.wire.worker_client import TEXT
from toxiproxy import (
    CutAfterCommit,
    CutAtFrame,
    CutBeforeCommit,
    DropCommitOk,
    DropFrame,
    End,
    FrameRelay,
    HoldCommit,
    HoldFrame,
    MySQLProxy,
)

LIMITS = Limits(control_s=13.0, heartbeat_s=3_600.0)
SUBMIT = "task.submit"


@dataclass
class Site:
    """A runner behind a relay, whose node has a proxy before MySQL. `direct` is a client beside the relay."""

    runner: WorkerRunner
    relay: FrameRelay
    proxy: MySQLProxy
    direct: OrbitClient
    runs: list

    def offer(self, key, **given):
        offered = worker_of(self.runner).offer(key, task(self.direct, **given), None)
        return offered and asyncio.wrap_future(offered)

    async def submit(self, **given):
        key = new_id()
        return await self.offer(key, **given) or await self.by_http(key, **given)

    async def by_http(self, key, **given):
        return (await self.direct.submit_task(key, task(self.direct, **given))).task.task_id

    async def assert_one_run(self, task_id):
        ended = await eventually(lambda: self.direct.get_task(task_id), lambda one: one.state == "SUCCEEDED")
        assert (ended.attempt_count, self.runs) == (1, [task_id])


@asynccontextmanager
async def site_at(platform_dsn, credentials, tmp_path):
    runner, runs = quick(concurrency=2), []

    @runner.handler(TEXT.handler)
    async def note(_, context):
        runs.append(context.task_id)

    content = saved(tmp_path / "credentials.json", credentials)
    async with (
        MySQLProxy(*platform_dsn.hosts[0]) as proxy,
        resting_node(platform_dsn.with_host("127.0.0.1", proxy.port)) as node,
        FrameRelay("127.0.0.1", urlsplit(node.base_url).port) as relay,
        OrbitClient(relay.url, content, limits=LIMITS) as client,
        OrbitClient(node.base_url, content) as direct,
        running(runner, client),
    ):
        await node.until_waiting(kind_of(content.queue_id, TEXT))
        yield Site(runner, relay, proxy, direct, runs)


@pytest.fixture
async def site(platform_dsn, credentials, tmp_path):
    async with site_at(platform_dsn, credentials, tmp_path) as made:
        yield made


async def test_without_a_fault_the_submission_starts_the_task(site, node):
    task_id = await site.offer(new_id())

    await site.assert_one_run(task_id)
    query = "SELECT started_at = tasks.created_at FROM attempts JOIN tasks USING (task_id) WHERE task_id = :id"
    assert await rows(node, query, id=task_id) == [(1,)]
    assert not worker_of(site.runner).has_backlog


@pytest.mark.parametrize(
    "fault",
    [
        CutAtFrame(SUBMIT, "client"),
        CutAtFrame(SUBMIT, "client", when="after", end=End.RST),
        CutAtFrame("ack", answers=SUBMIT),
    ],
    ids=["before the request", "after the request", "before the answer"],
)
async def test_a_connection_that_breaks(site, fault):
    armed = site.relay.arm(fault)
    await site.assert_one_run(await site.submit())
    assert armed.fired


@pytest.mark.parametrize(
    "fault", [DropFrame(SUBMIT, "client"), DropFrame("ack", answers=SUBMIT)], ids=["request", "answer"]
)
async def test_a_frame_that_is_lost(site, fault):
    async with timing_out(LIMITS.control_s, after=site.relay.arm(fault)):
        task_id = await site.submit()
    await site.assert_one_run(task_id)


async def test_the_answer_to_the_recall_is_lost_too(site):
    armed = [site.relay.arm(CutAtFrame("ack", answers=name)) for name in (SUBMIT, "task.recall")]
    await site.assert_one_run(await site.submit())
    assert all(one.fired for one in armed)


@pytest.mark.parametrize("fault", [CutBeforeCommit, CutAfterCommit, DropCommitOk])
async def test_a_commit_that_is_not_confirmed(site, fault):
    armed = site.proxy.arm(fault(End.RST))
    await site.assert_one_run(await site.submit())
    assert armed.fired


async def test_another_node_waits_for_the_commit_that_the_first_one_has_left_behind(site, node):
    """The worker reconnects to the second node while the COMMIT of its submission is on its way."""
    release, key = asyncio.Event(), new_id()
    held = site.proxy.arm(HoldCommit(release))
    offer = site.offer(key)
    await held.wait(DEADLINE_S)
    site.relay.upstream = "127.0.0.1", urlsplit(node.base_url).port
    site.relay.arm(CutAtFrame(SUBMIT, "client"))
    assert await asyncio.gather(offer, site.offer(new_id())) == [None, None]
    await until(lambda: node.platform.tally.sessions[SUBPROTOCOL] == 1)

    release.set()

    await site.assert_one_run(await site.by_http(key))


async def test_a_drain_waits_for_a_submission_and_runs_its_task(site):
    release = asyncio.Event()
    held = site.relay.arm(HoldFrame("ack", answers=SUBMIT, until=release))
    offer = site.offer(new_id())
    await held.wait(DEADLINE_S)
    stopping = asyncio.create_task(site.runner.stop(DEADLINE_S))
    await until(lambda: worker_of(site.runner).free == 0)
    assert await site.offer(new_id()) is None

    release.set()

    await stopping
    await site.assert_one_run(await offer)


async def test_a_drain_waits_for_the_recall_after_a_lost_answer(site):
    release, key = asyncio.Event(), new_id()
    site.relay.arm(CutAtFrame("ack", answers=SUBMIT))
    held = site.relay.arm(HoldFrame("ack", answers="task.recall", until=release))
    assert await site.offer(key) is None
    await held.wait(DEADLINE_S)
    stopping = asyncio.create_task(site.runner.stop(DEADLINE_S))
    await until(lambda: worker_of(site.runner).free == 0)

    release.set()

    await stopping
    await site.assert_one_run(await site.by_http(key))


async def test_a_worker_submits_no_more_than_it_has_places(site):
    release = asyncio.Event()
    site.relay.arm(HoldFrame(SUBMIT, "client", until=release))
    *taken, third = [site.offer(new_id()) for _ in range(3)]
    assert await third is None

    release.set()

    task_ids = await asyncio.gather(*taken)
    await counted(site.runner, lambda counts: counts.confirmed == 2)
    assert sorted(site.runs) == sorted(task_ids)


async def test_what_the_connection_cannot_take_is_left_to_http(site):
    for given in ({"delay_ms": 1}, {"concurrency_key": "a"}, {"handler": "other.handler"}):
        assert site.offer(new_id(), **given) is None
    assert await site.offer("no spaces") is None
    assert await site.offer(new_id(), priority=10) is None

    # In a frame, each backslash needs another one.
    await site.assert_one_run(await site.submit(payload=Raw(b'"' + b"\\\\" * 200_000 + b'"')))
    assert site.runner.counts.reconnects == 0

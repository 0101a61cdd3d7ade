"""Workers and nodes of different versions, with two nodes on one database."""

import asyncio
import json
from dataclasses import replace

import pytest

from orbit.protocol.json.values import new_id
from orbit.protocol.worker.attempt import Finish, Outcome
from orbit.sdk import Capability, OrbitClient, new_worker_registration
from tests.compat.installation import Installation
from tests.compat.releases import PROGRAMS, TODAY

LAST_WITH_64_KINDS = "5107209d"

pytestmark = pytest.mark.long  # as are all programs of a release that is not the newest


@pytest.fixture(scope="module")
def old(tree_of):
    return tree_of(LAST_WITH_64_KINDS)


@pytest.fixture(scope="module")
def nodes(old, mysql, tmp_path_factory):
    """The environments for the clients of the old node and of today's."""
    with Installation(old, mysql, tmp_path_factory.mktemp("nodes")) as site:
        TODAY.run(site.environ, "orbit-admin", "migrate")
        with TODAY.node(site.environ) as new:
            yield {"old": site.environ, "new": new}


def work(worker, node, *arguments):
    return json.loads(worker.run(node, PROGRAMS / "kinds.py", *map(str, arguments)))


def test_a_released_worker_works_at_todays_node(old, nodes):
    assert work(old, nodes["new"], 64) == {"state": "SUCCEEDED", "waits_ms": [1, 1], "warnings": 0}


def test_todays_node_takes_1000_of_the_longest_names_and_keeps_the_floor(nodes):
    assert work(TODAY, nodes["new"], 1_000, 50) == {"state": "SUCCEEDED", "waits_ms": [50, 50], "warnings": 0}


def test_todays_worker_leaves_the_floor_out_for_a_released_node_and_says_so_once(nodes):
    assert work(TODAY, nodes["old"], 64, 50) == {"state": "SUCCEEDED", "waits_ms": [1, 1], "warnings": 1}


def test_more_kinds_than_a_released_node_takes_end_the_worker_with_advice(nodes):
    ended = work(TODAY, nodes["old"], 65)
    assert "upgrade the nodes" in ended["refused"]
    assert not ended["temporary"]


@pytest.mark.parametrize("order", [("old", "new"), ("new", "old")], ids="-".join)
def test_a_report_with_a_floor_can_be_repeated_at_the_other_node(nodes, order):
    async def repeat():
        first, second = (OrbitClient.from_environment(nodes[name]) for name in order)
        async with first, second, asyncio.timeout(60):
            kind = Capability(handler="-".join(order), handler_version="v1", payload_version="v1")
            registration = new_worker_registration(first.credentials.queue_id, 1, [kind])
            await first.submit(kind.handler, {}, key=kind.handler)
            async with await first.dial_worker(registration) as worker:
                await worker.capacity(new_id(), sequence=1, capacity=1, drain=False)
                attempt, message_id = (await worker.next_assignment()).attempt, new_id()
                await worker.start(new_id(), attempt)
                failure = Finish(attempt=attempt, outcome=Outcome.FAILED, error_code="BUSY", retryable=True)
                report = replace(failure, retry_after_ms=60_000)
                receipt = (await worker.finish(message_id, report)).receipt
            async with await second.dial_worker(registration) as worker:
                assert (await worker.finish(message_id, report)).receipt == receipt

    asyncio.run(repeat())

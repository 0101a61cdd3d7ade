"""Workers describe themselves, and a queue name can be paused. `h000` is in the queue "bulk", and `h001` in "mail"."""

import pytest

from orbit.protocol.errors import ApiError, ErrorCode
from orbit.protocol.json.values import new_id
from orbit.protocol.worker.frames import Capability, Capacity, Description, NamedQueue
from orbit.protocol.worker.next_task import ResultWithNext
from orbit.server.records import depths
from orbit.server.services import queues
from orbit.server.services.workers import attempts, instances
from orbit.server.services.workers.assignments import NextClaim
from orbit.server.services.workers.listing import list_workers
from tests.integration.server.services.workers.test_search import (  # noqa: F401 - `shop` is a fixture
    fill,
    kinds,
    reads,
    shop,
    work_off,
)
from tests.support.platform.handoff import idle
from tests.support.platform.workshop import Workshop
from tests.support.wire.worker_client import report

pytestmark = pytest.mark.oceanbase

# ruff: noqa: F811 - the fixture

BULK, MAIL = kinds(2)
ANNOUNCE = Capability(handler="celery.announce", handler_version="queue.bulk", payload_version="celery")
QUEUES = {"bulk": (BULK, ANNOUNCE), "mail": (MAIL,)}


async def hire(shop, capabilities=(BULK, MAIL, ANNOUNCE), *, name="w", by_name=QUEUES, hello=None, capacity=1):
    hand = await shop.hire(hello, capabilities=capabilities, capacity=None, concurrency_keys=True)
    named = tuple(NamedQueue(name=one, capabilities=own) for one, own in by_name.items())
    description = Description(name=name, host="host", pid=7, queue_names=named)
    first = Capacity(sequence=1, capacity=capacity, drain=False, description=description)
    await instances.announce(shop.platform, hand.session, first)
    return hand


async def pause(shop, name, *, paused=True):
    return await queues.set_name_paused(shop.platform, shop.caller, shop.queue_id, name, paused=paused)


async def listed(shop):
    return await list_workers(shop.platform, shop.caller)


async def handlers_by_name(shop):
    return {name: [one.handler for one in own] for name, own in (await listed(shop)).queue_names.items()}


async def test_a_worker_is_listed_with_its_tasks_until_it_has_drained_or_its_session_has_ended(shop):
    stopping, killed = await hire(shop, [MAIL], name="邮件@a"), await hire(shop, name="all@b")
    await shop.hire()
    task_id = await shop.submit(handler="h001")
    attempt = await stopping.run()
    await stopping.announce(0, sequence=2, drain=True)
    found = [(one.name, one.pid, one.queue_names, one.draining, one.task_ids) for one in (await listed(shop)).workers]
    assert found == [
        ("", 0, [], False, []),
        ("all@b", 7, ["bulk", "mail"], False, []),
        ("邮件@a", 7, ["mail"], True, [task_id]),
    ]

    await stopping.finish(attempt)
    ended = "UPDATE worker_instances SET session_until = '2026-01-01' WHERE instance_id = :id"
    await shop.sql(ended, id=killed.session.instance_id)
    assert [one.name for one in (await listed(shop)).workers] == [""]


@pytest.mark.not_on_oceanbase
async def test_workers_that_have_ended_cost_the_list_nothing(shop):
    hand = await hire(shop)
    (row,) = await shop.table("worker_instances", instance_id=hand.session.instance_id)
    changed = {"instance_id": "LEFT(SHA2(CONCAT(instance_id, n), 256), 32)", "session_until": "'2026-01-01'"}
    await shop.sql(
        f"INSERT INTO worker_instances ({', '.join(row)}) SELECT {', '.join(changed.get(one, one) for one in row)}"
        f" FROM worker_instances, JSON_TABLE('{list(range(3000))}', '$[*]' COLUMNS (n INT PATH '$')) AS copies"
        " WHERE instance_id = :id",
        id=row["instance_id"],
    )
    before = await reads(shop)
    assert len((await listed(shop)).workers) == 1
    assert await reads(shop) - before < 100


async def test_queue_names_outlast_the_workers_and_the_one_that_has_started_last_counts(shop):
    old = await hire(shop)
    await hire(shop, by_name={"slow": (MAIL,)})
    await hire(shop, hello=old.hello)
    await shop.sql("DELETE FROM worker_instances WHERE queue_id = :id", id=shop.queue_id)
    assert await handlers_by_name(shop) == {"bulk": ["celery.announce", "h000"], "slow": ["h001"]}


async def test_only_a_described_name_can_be_paused_and_each_change_is_audited_once(shop):
    await hire(shop)
    with pytest.raises(ApiError) as refused:
        await pause(shop, "Mail")
    assert refused.value.code is ErrorCode.NOT_FOUND
    for name in ("mail", "mail", "bulk"):
        queue = await pause(shop, name)
    assert (queue.paused, queue.paused_names) == (False, ["bulk", "mail"])
    await hire(shop, by_name={"slow": (MAIL,)})
    for name in ("never", "mail"):
        assert "bulk" in (await pause(shop, name, paused=False)).paused_names
    entries = await shop.sql(
        "SELECT action, details FROM audit WHERE object_id = :id ORDER BY audit_no", id=shop.queue_id
    )
    assert entries[-3:] == [
        ("queue.pause", '{"paused":true,"queue_name":"mail"}'),
        ("queue.pause", '{"paused":true,"queue_name":"bulk"}'),
        ("queue.resume", '{"paused":false,"queue_name":"mail"}'),
    ]


@pytest.mark.parametrize("key", [{}, {"concurrency_key": "k"}], ids=["without keys", "with keys"])
async def test_a_claim_that_does_not_know_of_the_pause_yet_gets_only_other_tasks(shop, key):
    await fill(shop, 100, "0")
    await shop.submit(handler="h000", **key)
    hand = await hire(shop)
    await work_off(hand, 3)
    known = await hand.look()
    await pause(shop, "bulk")
    others = [await shop.submit(handler="h001"), await shop.submit(**ANNOUNCE.to_body())]

    claimed = await hand.ask_in_group(known)
    assert (list(claimed.assignments), claimed.then) == ([], NextClaim.AT_ONCE)
    assert await work_off(hand, 2) == others
    assert await hand.claim() == []
    assert await (await hire(shop, [BULK])).claim() == []
    await pause(shop, "bulk", paused=False)
    assert len(await hand.claim()) == 1


async def test_a_running_task_ends_and_its_report_starts_no_paused_one(shop):
    await fill(shop, 100, "0")
    hand = await hire(shop)

    async def finish(attempt):
        finished = report(attempt, start_next=True)
        return await attempts.finish(shop.platform, hand.session, new_id(), finished, claims=True)

    answer = await finish(await hand.run())
    await pause(shop, "bulk")
    assert not isinstance(await finish(answer.next.attempt), ResultWithNext)
    assert (await shop.task(answer.next.task.task_id))["state"] == "SUCCEEDED"
    first, second = await shop.submit(handler="h001"), await shop.submit(handler="h001")
    attempt = await hand.run()
    assert (attempt.task_id, (await finish(attempt)).next.task.task_id) == (first, second)


async def test_a_waiting_worker_is_handed_no_paused_task_and_none_that_overtakes_after_the_pause(shop):
    hand = await hire(shop, capacity=8)

    async def handed(handler):
        async with idle(hand) as given:
            await shop.submit(handler=handler)
        return len(given)

    await pause(shop, "bulk")
    assert [await handed(one) for one in ("h000", "h000", "h001")] == [0, 0, 1]
    await pause(shop, "bulk", paused=False)
    assert await handed("h000") == 0
    assert len(await hand.claim()) == 3


@pytest.mark.not_on_oceanbase
async def test_a_paused_backlog_adds_no_reads_for_each_of_its_tasks(shop, platform_dsn):
    costs = []
    for count in (100, 3000):
        own = await Workshop.open(shop.platform, platform_dsn)
        await fill(own, count, "0", seconds="-7200")
        await fill(own, 40, "1", seconds="-600")
        hand = await hire(own)
        await pause(own, "bulk")
        before = await reads(own)
        await work_off(hand, 16)
        costs.append(await reads(own) - before)
    assert costs[1] < 1.5 * costs[0]


async def test_paused_tasks_do_not_count_for_the_age_that_raises_an_alert(shop):
    await fill(shop, 3, "0", seconds="-7200")
    await fill(shop, 3, "1", seconds="-900")
    await hire(shop)
    await pause(shop, "bulk")
    found = await shop.platform.pool.read(depths.read_depths, budget_s=10)
    assert [one.waiting_s // 600 for one in found.queues if one.queue_id == shop.queue_id] == [1]

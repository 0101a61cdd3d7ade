"""A worker submits a task over its own connection, and the transaction that accepts it also starts it.

`api` is at another node than the worker, so the worker's session does not know what it has changed.
"""

import asyncio
import json
from contextlib import asynccontextmanager

import pytest

from orbit.protocol.json.values import new_id
from orbit.protocol.trace import TraceContext
from orbit.protocol.worker.frames import Capacity, Description, NamedQueue
from orbit.protocol.worker.submission import Recall, Submit
from orbit.server.services.workers.new_tasks import kind_of
from tests.support.platform.nodes import fresh_credentials, resting_node
from tests.support.platform.rows import rows
from tests.support.processes.waiting import until
from tests.support.wire.client import Refusal
from tests.support.wire.worker_client import TEXT, WorkerClient, registration, report

CAPACITY = 3


@pytest.fixture(scope="module")
async def resting(platform_dsn):
    async with resting_node(platform_dsn) as running:
        yield running


@asynccontextmanager
async def waiting_worker(node, credentials):
    hello = registration(credentials["queue_id"], concurrency_keys=True)
    names = (NamedQueue(name="mail", capabilities=(TEXT,)),)
    description = Description(name="w", host="host", pid=7, queue_names=names)
    async with WorkerClient.open(node.base_url, credentials["token"], hello) as client:
        first = Capacity(sequence=1, capacity=CAPACITY, drain=False, description=description)
        await client.request("worker.capacity", first)
        await node.until_waiting(kind_of(hello.queue_id, TEXT))
        yield client


@pytest.fixture
async def worker(resting, credentials):
    async with waiting_worker(resting, credentials) as client:
        yield client


async def submit(worker, task, *, key=None, message_id=None, trace=None):
    text = task if isinstance(task, str) else json.dumps(task)
    return await worker.request(
        "task.submit", Submit(operation_key=key or new_id(), task=text, trace=trace), message_id
    )


async def recall(worker, message_id):
    return (await worker.request("task.recall", Recall(message_id=message_id))).next


async def refusal(asking):
    with pytest.raises(Refusal) as caught:
        await asking
    return caught.value


async def states(node, api):
    found = await rows(node, "SELECT state FROM tasks WHERE queue_id = :id ORDER BY created_at", id=api.queue_id)
    return [state for (state,) in found]


async def history(node, task_id):
    """What a task has left, without the values that differ between tasks."""
    events = await rows(node, "SELECT event FROM events WHERE task_id = :id ORDER BY task_version", id=task_id)
    receipts = await rows(
        node,
        "SELECT receipt FROM worker_receipts JOIN attempts USING (attempt_id) WHERE attempts.task_id = :id",
        id=task_id,
    )
    kept = {"event_type", "state", "task_state", "task_version", "operation", "disposition"}
    parsed = [json.loads(text) for (text,) in (*events, *receipts)]
    shapes = [{name: value if name in kept else None for name, value in one.items()} for one in parsed]
    return sorted(shapes, key=lambda one: (one["task_version"], one.get("operation", "")))


async def test_one_transaction_accepts_and_starts_and_leaves_the_same_as_the_usual_way(resting, api, worker):
    tally = resting.platform.pool.tally
    before = tally.committed
    own = await submit(worker, api.task())
    assert tally.committed == before + 1
    assert await states(resting, api) == ["RUNNING"]
    assert (await worker.renew(own.next.attempt)).lease.active
    await worker.finish(report(own.next.attempt))

    await api.submit()
    await worker.request("worker.capacity", Capacity(sequence=2, capacity=1, drain=False))
    usual = (await worker.assignment()).attempt
    await worker.start(usual)
    await worker.renew(usual)
    await worker.finish(report(usual))

    assert await states(resting, api) == ["SUCCEEDED"] * 2
    assert await history(resting, own.task_id) == await history(resting, usual.task_id)


async def test_the_payload_keeps_its_text_and_the_task_its_trace(resting, api, worker):
    depth = resting.platform.limits.content_depth - 1
    payload = "[" * depth + '{ "z": 1.10, "a": "\\u00e9é" }' + "]" * depth
    trace = TraceContext("00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01", "a=b")

    own = await submit(worker, json.dumps(api.task(payload="?")).replace('"?"', payload), trace=trace)

    assert await rows(resting, "SELECT payload FROM tasks WHERE task_id = :id", id=own.task_id) == [(payload,)]
    assert own.next.task.trace == trace


async def test_a_known_key_starts_nothing_and_other_content_is_a_conflict(resting, api, worker):
    first = await submit(worker, api.task(), key="one")
    again = await submit(worker, api.task(), key="one")

    assert (again.task_id, again.next) == (first.task_id, None)
    assert (await api.submit("one")).json()["task"]["task_id"] == first.task_id
    assert (await refusal(submit(worker, api.task(payload=2), key="one"))).code == "IDEMPOTENCY_CONFLICT"
    assert await states(resting, api) == ["RUNNING"]


async def test_a_message_id_starts_only_one_task(resting, api, worker):
    message_id = new_id()
    first = await submit(worker, api.task(), message_id=message_id)
    await resting.until_waiting(kind_of(api.queue_id, TEXT))

    assert (await refusal(submit(worker, api.task(), message_id=message_id))).code == "IDEMPOTENCY_CONFLICT"
    assert (await recall(worker, message_id)).attempt == first.next.attempt
    assert await states(resting, api) == ["RUNNING"]


async def test_only_the_worker_itself_can_recall_its_task_and_gets_the_current_lease(resting, api, credentials, worker):
    message_id = new_id()
    first = (await submit(worker, api.task(), message_id=message_id)).next
    await api.cancel(first.task.task_id)

    again = await recall(worker, message_id)

    assert (again.task, again.attempt, again.start.receipt) == (first.task, first.attempt, first.start.receipt)
    assert again.start.lease.cancel_requested_at is not None
    assert await recall(worker, new_id()) is None
    async with WorkerClient.open(resting.base_url, credentials["token"], registration(api.queue_id)) as colleague:
        assert await recall(colleague, message_id) is None


async def _older_task(api, _):
    return await api.submit()


async def _paused_queue(api, _):
    return await api.http.post(f"/v1/queues/{api.queue_id}/pause", json={})


async def _paused_name(api, _):
    return await api.http.post(f"/v1/queues/{api.queue_id}/pause", json={"queue_name": "mail"})


async def _concurrency_limit(api, _):
    return await api.http.put(f"/v1/queues/{api.queue_id}/limits", json={"concurrency_limit": 5})


async def _start_limit(api, _):
    return await api.http.put(f"/v1/queues/{api.queue_id}/limits", json={"start_limit": 5, "start_window_ms": 1000})


async def _drain(_, worker):
    await worker.request("worker.capacity", Capacity(sequence=2, capacity=CAPACITY, drain=True))


@pytest.mark.parametrize("reason", [_older_task, _paused_queue, _paused_name, _concurrency_limit, _start_limit, _drain])
async def test_a_task_is_only_accepted_if_a_claim_would_not_simply_get_it(resting, api, worker, reason):
    answer = await reason(api, worker)
    assert answer is None or answer.is_success, answer.text

    own = await submit(worker, api.task())

    assert own.next is None
    if reason in {_older_task, _concurrency_limit, _start_limit}:
        assigned = [(await worker.assignment()).task.task_id for _ in await states(resting, api)]
        assert assigned[-1] == own.task_id
    else:
        assert await states(resting, api) == ["WAITING"]


@pytest.mark.parametrize(
    "given",
    [
        {"concurrency_key": "a"},
        {"delay_ms": 600_000},
        {"latest_start_at": "2020-01-01T00:00:00Z"},
        {"handler": "other.handler"},
        {"payload_version": "v2"},
    ],
    ids=lambda given: next(iter(given)),
)
async def test_a_task_that_must_wait_or_needs_another_worker_is_only_accepted(resting, api, worker, given):
    own = await submit(worker, api.task(**given))

    assert own.next is None
    if "concurrency_key" in given:
        assert (await worker.assignment()).task.task_id == own.task_id
    else:
        assert await rows(resting, "SELECT 1 FROM attempts WHERE queue_id = :id", id=api.queue_id) == []


async def test_submissions_that_arrive_together_only_fill_the_capacity(resting, api, worker):
    answers = await asyncio.gather(*(submit(worker, api.task()) for _ in range(8)))

    started = sum(one.next is not None for one in answers)
    assert 1 <= started <= CAPACITY
    for _ in range(CAPACITY - started):
        await worker.assignment()
    assert (await states(resting, api)).count("WAITING") == 8 - CAPACITY


async def test_each_task_runs_once_and_within_the_capacity_beside_claims_and_other_submissions(node, api, credentials):
    held, done, peak = set(), [], 0

    async def run(worker, attempt, *, is_started):
        nonlocal peak
        held.add(attempt.attempt_id)
        peak = max(peak, len(held))
        if not is_started:
            await worker.start(attempt)
        await worker.renew(attempt)
        held.remove(attempt.attempt_id)
        answer = await worker.finish(report(attempt, start_next=True))
        done.append(attempt.task_id)
        if following := getattr(answer, "next", None):
            await run(worker, following.attempt, is_started=True)

    async def submit_and_run(worker):
        if started := (await submit(worker, api.task())).next:
            await run(worker, started.attempt, is_started=True)

    async def take_assignments(worker):
        while True:
            group.create_task(run(worker, (await worker.assignments.get()).attempt, is_started=False))

    async with waiting_worker(node, credentials) as worker, asyncio.TaskGroup() as group:
        taking, total = group.create_task(take_assignments(worker)), 0
        for own, by_http in [(2, 2), (3, 1), (5, 0), (1, 3), (4, 2)] * 2:
            await asyncio.gather(*(submit_and_run(worker) for _ in range(own)), *(api.submit() for _ in range(by_http)))
            total += own + by_http
            await until(lambda: len(done) >= total)  # noqa: B023 - it is awaited here
        taking.cancel()

    assert peak <= CAPACITY
    assert len(set(done)) == len(done) == total


async def test_it_needs_the_permission_to_submit_and_the_credentials_queue(resting, api, credentials, platform_dsn):
    stranger = await fresh_credentials(platform_dsn)
    async with waiting_worker(resting, credentials) as worker:
        assert (await refusal(submit(worker, api.task(queue_id=stranger["queue_id"])))).code == "NOT_FOUND"
    others = " ".join(one for one in credentials["permissions"] if one != "tasks:submit")
    statement = "UPDATE credentials SET permissions = :names WHERE credential_id = :id"
    await rows(resting, statement, names=others, id=credentials["credential_id"])
    async with waiting_worker(resting, credentials) as worker:
        refused = await refusal(submit(worker, api.task()))

    assert (refused.code, "tasks:submit" in refused.message) == ("PERMISSION_DENIED", True)
    assert await states(resting, api) == []


async def test_bad_input_is_refused_with_its_place_and_the_session_goes_on(resting, api, worker):
    deep = json.loads("[" * 29 + "]" * 29)
    for task, place in [
        ("", ""),
        ("[]", ""),
        ('{"a": 1, "a": 2}', ""),
        (api.task(handler="no spaces"), "handler"),
        (api.task(priority=10), "priority"),
        (api.task(task_timeout_ms=1), "task_timeout_ms"),
        (api.task(not_before="2030-02-30T00:00:00Z"), "not_before"),
        (api.task(payload=deep), "payload"),
        (api.task(payload="x" * resting.platform.limits.payload_bytes), "payload"),
    ]:
        refused = await refusal(submit(worker, task))
        assert (refused.code, refused.message.startswith(f"body.task: {place}")) == ("INVALID_ARGUMENT", True), refused

    assert (await submit(worker, api.task())).next is not None
    assert await states(resting, api) == ["RUNNING"]


async def test_what_others_submit_is_only_assigned_so_that_a_frozen_worker_causes_no_review(node, api, credentials):
    """The worker has just had a task started, and now reads nothing any more."""
    retry = {"max_attempts": 2, "initial_delay_ms": 1, "max_delay_ms": 1}
    async with waiting_worker(node, credentials) as frozen:
        if started := (await submit(frozen, api.task())).next:
            await frozen.finish(report(started.attempt))
        await node.until_waiting(kind_of(api.queue_id, TEXT))
        task_id = (await api.submit(retry=retry)).json()["task"]["task_id"]
        while (await frozen.assignment()).task.task_id != task_id:
            pass
    await rows(node, "UPDATE attempts SET lease_until = UTC_TIMESTAMP(6) WHERE task_id = :id", id=task_id)

    async with WorkerClient.open(node.base_url, credentials["token"], registration(api.queue_id), capacity=1) as other:
        task = (await other.assignment()).task

    assert (task.task_id, task.attempt_number, task.effect_uncertain) == (task_id, 2, False)


async def test_a_key_that_another_relay_has_just_submitted_is_no_reason_for_a_warning(
    resting, api, worker, monkeypatch, caplog
):
    async def find_too_early(_, asked):
        return [None] * len(asked)

    task, key, tally = api.task(), new_id(), resting.platform.commits.tally
    first = await submit(worker, task, key=key)
    before = tally.alone_after_group
    monkeypatch.setattr("orbit.server.services.tasks.submit.find", find_too_early)
    again, new = await asyncio.gather(submit(worker, task, key=key), submit(worker, task))
    assert (again.task_id, again.next, tally.alone_after_group - before) == (first.task_id, None, 2)
    assert new.task_id != first.task_id
    assert [one.message for one in caplog.records if one.name == "orbit.mysql.group_commit"] == []

"""Submitting and reading many tasks with one request: each gets the verdict of a request of its own."""

from __future__ import annotations

import asyncio
import json
from typing import TYPE_CHECKING, Any

import pytest

from orbit.protocol.json.values import new_id
from orbit.protocol.limits import Limits
from orbit.server.services.caller import Caller
from orbit.server.services.operations import Operation, receipts
from orbit.server.services.tasks.submit import HALF
from tests.support.platform.nodes import Api, fresh_credentials, running_node
from tests.support.platform.rows import rows

if TYPE_CHECKING:
    from orbit.mysql.dsn import DSN
    from orbit.mysql.transaction import Transaction
    from tests.support.platform.nodes import Node

LIMITS = Limits()
SUBMIT = "/v1/tasks/batch/submit"
READ = "/v1/tasks/batch/read"


def without_documents(task: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in task.items() if name not in ("payload", "result")}


async def test_each_task_is_submitted_as_if_alone_and_keeps_its_place(api: Api) -> None:
    given = [api.task(payload={"n": number}, priority=number % 10) for number in range(100)]

    verdicts = await api.submit_many(*((f"order-{number}", task) for number, task in enumerate(given)))

    assert [one["accepted"]["created"] for one in verdicts] == [True] * 100
    for one, task in zip(verdicts, given, strict=True):
        accepted = one["accepted"]["task"]
        stored = (await api.http.get(f"/v1/tasks/{accepted['task_id']}")).json()
        assert accepted == without_documents(stored)
        assert {name: stored.get(name, 0) for name in task} == task


async def test_a_key_is_the_same_operation_alone_and_in_a_batch(api: Api) -> None:
    alone = (await api.submit("a")).json()["task"]
    await api.cancel(alone["task_id"])

    a, b = await api.submit_many(("a", api.task()), ("b", api.task()))
    again = await api.submit("b")

    assert a["accepted"]["created"] is False
    assert (a["accepted"]["task"]["task_id"], a["accepted"]["task"]["state"]) == (alone["task_id"], "CANCELLED")
    assert again.status_code == 200
    assert again.json()["task"]["task_id"] == b["accepted"]["task"]["task_id"]


async def test_a_bad_task_is_refused_as_if_alone_and_its_neighbours_are_accepted(
    api: Api, node: Node, credentials: dict[str, Any], platform_dsn: DSN
) -> None:
    names = {"namespace": credentials["namespace"], "application": credentials["application"]}
    next_door = await fresh_credentials(platform_dsn, **names, queue="other")
    elsewhere = await fresh_credentials(platform_dsn)
    await api.submit("taken")
    bad: dict[str, Any] = {
        "taken": api.task(priority=1),
        "a": api.task(priority=10),
        "b": api.task(colour="red"),
        "c": api.task(retry={"initial_delay_ms": 5, "max_delay_ms": 4}),
        "d": api.task(queue_id=next_door["queue_id"]),
        "e": api.task(queue_id=elsewhere["queue_id"]),
        "f": api.task(payload="x" * (LIMITS.payload_bytes - 1)),
        "g": {},
    }

    verdicts = await api.submit_many(
        *((key, one) for item in bad.items() for key, one in (item, (new_id(), api.task())))
    )

    assert [one["accepted"]["created"] for one in verdicts[1::2]] == [True] * len(bad)
    for (key, task), verdict in zip(bad.items(), verdicts[::2], strict=True):
        headers = {"Idempotency-Key": key}
        alone = (await api.http.post("/v1/tasks", json=task, headers=headers)).json()
        refused = verdict["error"]
        alone["message"] = alone["message"].replace(f"key {key} ", "key ")  # a verdict has its position instead
        assert {**refused, "request_id": ""} == {**alone, "request_id": ""}, key
    count = await rows(node, "SELECT COUNT(*) FROM tasks WHERE queue_id = :id", id=api.queue_id)
    assert count == [(1 + len(bad),)]


@pytest.mark.parametrize(
    "entry",
    [1, None, [], {}, {"operation_key": "a"}, {"operation_key": "a b", "task": {}}, {"operation_key": "", "task": {}}],
    ids=str,
)
async def test_an_entry_that_is_no_task_with_a_key_is_refused_alone(api: Api, entry: Any) -> None:
    good = {"operation_key": "good", "task": api.task()}
    if isinstance(entry, dict) and "task" in entry:
        entry["task"] = api.task()

    answer = await api.http.post(SUBMIT, json={"tasks": [entry, good]})

    refused, accepted = answer.json()["verdicts"]
    assert refused["error"]["code"] == "INVALID_ARGUMENT"
    assert refused["error"]["request_id"] == answer.headers["X-Request-Id"]
    assert accepted["accepted"]["created"] is True


async def test_one_key_twice_in_a_request_is_one_task(api: Api, node: Node) -> None:
    verdicts = await api.submit_many(*(("a", api.task()) for _ in range(5)), ("a", api.task(priority=1)))

    *same, other = verdicts
    assert sorted(one["accepted"]["created"] for one in same) == [False] * 4 + [True]
    assert len({one["accepted"]["task"]["task_id"] for one in same}) == 1
    assert other["error"]["code"] == "IDEMPOTENCY_CONFLICT"
    assert await rows(node, "SELECT COUNT(*) FROM tasks WHERE queue_id = :id", id=api.queue_id) == [(1,)]


@pytest.mark.parametrize(
    "content",
    [
        b"",
        b"[]",
        b"{}",
        b'{"tasks":[]}',
        b'{"tasks":[{}],"more":1}',
        b'{"tasks":[' + b"{}," * 500 + b"{}]}",
        b'{"tasks":[{"operation_key":"a","operation_key":"a"}]}',
        b'{"tasks":[NaN]}',
    ],
    ids=lambda content: content[:30].decode(),
)
async def test_a_body_that_is_no_batch_is_refused_whole(api: Api, node: Node, content: bytes) -> None:
    answer = await api.http.post(SUBMIT, content=content, headers={"Content-Type": "application/json"})

    assert (answer.status_code, answer.json()["code"]) == (400, "INVALID_ARGUMENT")
    assert await rows(node, "SELECT COUNT(*) FROM tasks WHERE queue_id = :id", id=api.queue_id) == [(0,)]


async def test_a_batch_has_a_limit_of_its_own(api: Api) -> None:
    content = json.dumps({"tasks": [{"operation_key": "a", "task": api.task()}]}).encode()
    filled = content + b" " * (LIMITS.batch_body_bytes - len(content))
    headers = {"Content-Type": "application/json"}

    largest = await api.http.post(SUBMIT, content=filled, headers=headers)
    larger = await api.http.post(SUBMIT, content=filled + b" ", headers=headers)

    assert largest.json()["verdicts"][0]["accepted"]["created"] is True
    assert (larger.status_code, larger.json()["code"]) == (413, "PAYLOAD_TOO_LARGE")


async def test_payloads_keep_their_exact_text_and_greatest_depth(api: Api, node: Node) -> None:
    payload = "[" * LIMITS.content_depth + "1.10, 1E+05" + "]" * LIMITS.content_depth
    entry = json.dumps({"operation_key": "a", "task": api.task(payload="P")}).replace('"P"', payload)

    answer = await api.http.post(
        SUBMIT, content=f'{{"tasks":[{entry}]}}'.encode(), headers={"Content-Type": "application/json"}
    )

    assert answer.json()["verdicts"][0]["accepted"]["created"] is True
    assert await rows(node, "SELECT payload FROM tasks WHERE queue_id = :id", id=api.queue_id) == [(payload,)]


@pytest.mark.parametrize(("count", "commits"), [(2 * HALF - 1, 1), (2 * HALF, 2), (500, 2)])
async def test_tasks_of_one_request_commit_together_and_are_in_its_order(
    platform_dsn: DSN, count: int, commits: int
) -> None:
    credentials = await fresh_credentials(platform_dsn)
    async with running_node(platform_dsn) as node, Api(node.base_url, credentials) as api:
        # The sweeper would also commit, if something of another test has expired.
        await node.stop_sweeping()
        before = node.platform.pool.tally.committed

        verdicts = await api.submit_many(*((new_id(), api.task()) for _ in range(count)))

        assert node.platform.pool.tally.committed - before == commits
        in_order = "SELECT task_id FROM tasks WHERE queue_id = :id ORDER BY available_at, task_id"
        stored = [task_id for (task_id,) in await rows(node, in_order, id=api.queue_id)]
        assert [one["accepted"]["task"]["task_id"] for one in verdicts] == stored


async def test_a_used_key_only_affects_its_half_of_a_large_request(api: Api) -> None:
    """The known task has its verdict, and the transactions of both halves hold the others."""
    known = (await api.submit("order-7")).json()["task"]["task_id"]

    verdicts = await api.submit_many(*((f"order-{number}", api.task()) for number in range(2 * HALF)))

    assert [number for number, one in enumerate(verdicts) if not one["accepted"]["created"]] == [7]
    assert verdicts[7]["accepted"]["task"]["task_id"] == known
    assert len({one["accepted"]["task"]["task_id"] for one in verdicts}) == 2 * HALF


async def test_a_key_that_another_transaction_is_using_does_not_hold_up_the_other_tasks(
    api: Api, node: Node, credentials: dict[str, Any]
) -> None:
    """Their common transaction fails, and then each task has its own."""
    names = ("credential_id", "application_id", "namespace_id")
    (owner,) = await rows(
        node,
        "SELECT credential_id, application_id, namespace_id FROM credentials WHERE queue_id = :id",
        id=api.queue_id,
    )
    caller = Caller(queue_id=api.queue_id, permissions=frozenset(), **dict(zip(names, owner, strict=True)))
    used = Operation(caller=caller, kind="tasks.submit", key="used", content_sha256="0" * 64, resource_id=new_id())
    written, release = asyncio.Event(), asyncio.Event()

    async def use(tx: Transaction) -> None:
        await tx.execute(receipts([used])[0])
        written.set()
        await release.wait()
        raise LookupError("nothing is committed")

    using = asyncio.create_task(node.platform.pool.run(use, budget_s=30))
    await written.wait()
    keys = ["a", "used", "b"]
    submitting = asyncio.create_task(api.submit_many(*((key, api.task()) for key in keys)))
    async with asyncio.timeout(10):
        while await rows(node, "SELECT COUNT(*) FROM tasks WHERE queue_id = :id", id=api.queue_id) != [(2,)]:
            assert not submitting.done()
    release.set()
    with pytest.raises(LookupError):
        await using

    assert [one["accepted"]["created"] for one in await submitting] == [True] * 3


async def test_many_tasks_are_read_in_the_order_of_their_ids(api: Api) -> None:
    made = await asyncio.gather(*(api.submit(payload=number) for number in range(20)))
    task_ids = [one.json()["task"]["task_id"] for one in made]
    asked = [*reversed(task_ids), new_id(), task_ids[0]]

    verdicts = (await api.http.post(READ, json={"task_ids": asked})).json()["verdicts"]

    assert [one["task"]["payload"] for one in (*verdicts[:20], verdicts[21])] == [*reversed(range(20)), 0]
    assert verdicts[0]["task"] == (await api.http.get(f"/v1/tasks/{asked[0]}")).json()
    assert verdicts[20]["error"]["code"] == "NOT_FOUND"


async def test_an_answer_stops_before_it_grows_too_large_but_has_one_task_at_least(api: Api) -> None:
    payload = "x" * (LIMITS.payload_bytes - 2)
    task_ids = [(await api.submit(payload=payload)).json()["task"]["task_id"] for _ in range(2)]
    task_ids.insert(1, (await api.submit(payload=1)).json()["task"]["task_id"])

    verdicts = (await api.http.post(READ, json={"task_ids": task_ids})).json()["verdicts"]

    assert [one["task"]["task_id"] for one in verdicts] == task_ids[:2]


async def test_tasks_of_others_do_not_exist_in_a_batch_either(
    api: Api, node: Node, credentials: dict[str, Any], platform_dsn: DSN
) -> None:
    large = (await api.submit(payload="x" * (LIMITS.payload_bytes - 2))).json()["task"]["task_id"]
    names = {"namespace": credentials["namespace"], "application": credentials["application"]}
    async with Api(node.base_url, await fresh_credentials(platform_dsn)) as stranger:
        theirs = (await stranger.http.post(READ, json={"task_ids": [large] * 3})).json()["verdicts"]
        nobodys = (await stranger.http.post(READ, json={"task_ids": [new_id()] * 3})).json()["verdicts"]
    async with Api(node.base_url, await fresh_credentials(platform_dsn, **names, queue="other")) as neighbour:
        next_door = (await neighbour.http.post(READ, json={"task_ids": [large]})).json()["verdicts"]

    assert [one["error"]["code"] for one in theirs] == ["NOT_FOUND"] * 3
    assert [one["error"]["message"] for one in theirs] == [one["error"]["message"] for one in nobodys]
    assert next_door[0]["error"]["code"] == "PERMISSION_DENIED"


@pytest.mark.parametrize("task_ids", [[], ["A" * 32], [1], ["0" * 32] * 201], ids=["none", "no id", "type", "too many"])
async def test_a_read_that_is_no_list_of_ids_is_refused(api: Api, task_ids: list[Any]) -> None:
    answer = await api.http.post(READ, json={"task_ids": task_ids})

    assert (answer.status_code, answer.json()["code"]) == (400, "INVALID_ARGUMENT")

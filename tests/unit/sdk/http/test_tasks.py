"""Tasks over HTTP: which calls share a request, and that each still has its own result."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable, Coroutine
from typing import Any

import httpx
import pytest
from msgspec import Raw

from orbit.protocol.http.tasks import SubmitTask
from orbit.protocol.json.values import Secret, new_id
from orbit.protocol.limits import Limits
from orbit.sdk import Credentials, HTTPError, InvalidRequest, OrbitClient, TaskSubmitted, TransportError
from tests.unit.sdk.test_client import TASK

pytestmark = pytest.mark.lowest

QUEUE = "a" * 32
SUBMIT = "/v1/tasks/batch/submit"
READ = "/v1/tasks/batch/read"


def task(payload: bytes = b"1", **given: Any) -> SubmitTask:
    return SubmitTask(
        queue_id=QUEUE, handler="h", handler_version="v1", payload_version="v1", payload=Raw(payload), **given
    )


def error(code: str, status: int = 400) -> httpx.Response:
    return httpx.Response(status, json={"code": code, "message": "m", "request_id": "r"})


class Platform:
    """Answers requests like a platform. A call that `together` holds back lets others gather behind it."""

    def __init__(self, **limits: Any) -> None:
        self.gates: list[asyncio.Event] = []
        self.requests: list[tuple[str, Any]] = []
        self.answer_batch: Callable[[list[Any]], httpx.Response] = self.accept
        self.known: set[str] = set()
        credentials = Credentials(queue_id=QUEUE, token=Secret("token-of-sixteen-characters"))
        self.client = OrbitClient(
            "http://127.0.0.1",
            credentials,
            limits=Limits(**limits),
            transport=httpx.MockTransport(self.serve),
        )

    async def serve(self, request: httpx.Request) -> httpx.Response:
        path = request.url.path
        content: Any = json.loads(request.content) if request.content else None
        self.requests.append((path, content))
        if self.gates:
            await self.gates.pop().wait()
        if path == SUBMIT:
            return self.answer_batch(content["tasks"])
        if path == READ:
            return self.answer_batch(content["task_ids"])
        if request.method == "GET":
            return httpx.Response(200, json=TASK | {"task_id": path.rpartition("/")[2]})
        created = request.headers["Idempotency-Key"] not in self.known
        return httpx.Response(200, json={"task": TASK | {"payload": content["payload"]}, "created": created})

    def accept(self, entries: list[Any]) -> httpx.Response:
        if isinstance(entries[0], str):
            return httpx.Response(200, json={"verdicts": [{"task": TASK | {"task_id": one}} for one in entries]})
        outline = {name: value for name, value in TASK.items() if name != "payload"}
        return httpx.Response(
            200,
            json={
                "verdicts": [
                    {"accepted": {"task": outline, "created": one["operation_key"] not in self.known}}
                    for one in entries
                ]
            },
        )

    async def together(self, *calls: Coroutine[Any, Any, Any]) -> list[Any]:
        """Make the first call, and the others while it is under way; their results."""
        gate = asyncio.Event()
        self.gates.append(gate)
        tasks = [asyncio.create_task(one) for one in calls]
        async with asyncio.timeout(10):
            while self.gates:
                await asyncio.sleep(0)
            gate.set()
            return await asyncio.gather(*tasks, return_exceptions=True)

    async def submit(self, *tasks: SubmitTask) -> list[Any]:
        """Submit a task, and these while it is under way; their results."""
        calls = [self.client.submit_task(f"k{number}", one) for number, one in enumerate(tasks)]
        return (await self.together(self.client.submit_task("first", task()), *calls))[1:]


async def test_submissions_behind_another_share_a_request_and_get_what_they_would_alone() -> None:
    platform = Platform()
    payloads = [b"1", b' {"b" : 1.10}', b"[2]"]

    results = await platform.submit(*map(task, payloads))

    assert [path for path, _ in platform.requests] == ["/v1/tasks", SUBMIT]
    assert [one["operation_key"] for one in platform.requests[1][1]["tasks"]] == ["k0", "k1", "k2"]
    assert [bytes(one.task.payload) for one in results] == [one.strip() for one in payloads]
    assert all(one.created for one in results)


async def test_a_task_that_was_there_before_is_asked_for_alone_because_it_may_have_a_result() -> None:
    platform = Platform()
    platform.known = {"k1"}

    results = await platform.submit(task(), task(b"7"))

    assert [path for path, _ in platform.requests] == ["/v1/tasks", SUBMIT, "/v1/tasks"]
    assert [one.created for one in results] == [True, False]
    assert platform.requests[2][1]["payload"] == 7


async def test_each_submission_has_its_own_refusal() -> None:
    platform = Platform()
    refusals = [("IDEMPOTENCY_CONFLICT", 409, False), ("UNAVAILABLE", 503, True), ("FROM_A_NEWER_PLATFORM", 500, True)]
    platform.answer_batch = lambda _: httpx.Response(
        200,
        json={"verdicts": [{"error": {"code": one, "message": "m", "request_id": "r"}} for one, _, _ in refusals]},
    )

    results = await platform.submit(task(), task(), task())

    assert [(one.code, one.status, one.outcome_unknown) for one in results] == refusals
    assert {(type(one), one.message, one.request_id) for one in results} == {(HTTPError, "m", "r")}


async def test_a_lost_answer_leaves_the_outcome_of_each_unknown() -> None:
    platform = Platform()

    def lose(_: list[Any]) -> httpx.Response:
        raise httpx.ReadError("lost")

    platform.answer_batch = lose

    results = await platform.submit(task(), task())

    assert [(type(one), one.outcome_unknown) for one in results] == [(TransportError, True)] * 2
    assert results[0] is not results[1]


async def test_a_payload_that_is_no_json_spoils_only_its_own_submission() -> None:
    platform = Platform()
    platform.answer_batch = lambda _: error("INVALID_ARGUMENT")

    results = await platform.submit(task(), task())
    platform.answer_batch = platform.accept
    later = await platform.submit(task(), task())

    assert [one.created for one in (*results, *later)] == [True] * 4
    # One by one this time, and together again afterwards.
    assert [path for path, _ in platform.requests].count(SUBMIT) == 2


@pytest.mark.parametrize("verdicts", [[], [{}], [{}, {}], [{}] * 3], ids=str)
async def test_an_answer_that_does_not_fit_leaves_the_outcome_unknown(verdicts: list[Any]) -> None:
    platform = Platform()
    platform.answer_batch = lambda _: httpx.Response(200, json={"verdicts": verdicts})

    results = await platform.submit(task(), task())

    assert [one.outcome_unknown for one in results] == [True] * 2


async def test_an_invalid_submission_is_refused_before_it_waits() -> None:
    platform = Platform(request_body_bytes=1000)

    with pytest.raises(InvalidRequest, match="operation_key"):
        await platform.client.submit_task("a b", task())
    with pytest.raises(InvalidRequest, match="larger than 1000 bytes"):
        await platform.client.submit_task("a", task(b'"' + b"x" * 1000 + b'"'))
    assert platform.requests == []


async def test_reads_behind_another_share_a_request_and_what_is_left_out_is_asked_again() -> None:
    platform = Platform()
    ids = [new_id() for _ in range(5)]

    def two(asked: list[str]) -> httpx.Response:
        missing = {"error": {"code": "NOT_FOUND", "message": "m", "request_id": "r"}}
        verdicts = [missing if one == ids[2] else {"task": TASK | {"task_id": one}} for one in asked]
        return httpx.Response(200, json={"verdicts": verdicts[:2]})

    platform.answer_batch = two
    results = await platform.together(*map(platform.client.get_task, ids))

    assert [path for path, _ in platform.requests] == [f"/v1/tasks/{ids[0]}", READ, READ]
    assert [getattr(one, "task_id", None) for one in results] == [*ids[:2], None, *ids[3:]]
    assert (results[2].code, results[2].status) == ("NOT_FOUND", 404)


async def test_many_tasks_go_in_requests_that_are_bounded_by_count_and_size() -> None:
    platform = Platform(request_body_bytes=200_000)
    tasks = [task() for _ in range(501)] + [task(b'"' + b"x" * 90_000 + b'"') for _ in range(3)]

    results = await platform.client.submit_many((str(number), one) for number, one in enumerate(tasks))

    assert all(isinstance(one, TaskSubmitted) and one.created for one in results)
    assert [len(body["tasks"]) for _, body in platform.requests] == [500, 3, 1]
    assert [one["operation_key"] for _, body in platform.requests for one in body["tasks"]] == [
        str(number) for number in range(504)
    ]


async def test_a_task_that_cannot_be_sent_keeps_its_place_among_many() -> None:
    platform = Platform()

    first, invalid, last = await platform.client.submit_many([("a", task()), ("b b", task()), ("c", task())])

    assert isinstance(first, TaskSubmitted)
    assert isinstance(invalid, InvalidRequest)
    assert isinstance(last, TaskSubmitted)
    assert await platform.client.submit_many([("b b", task())]) != []
    assert await platform.client.submit_many([]) == []
    assert len(platform.requests) == 1


async def test_after_a_lost_answer_the_rest_of_many_is_not_sent() -> None:
    platform = Platform()

    def lose(_: list[Any]) -> httpx.Response:
        raise httpx.ReadError("lost")

    platform.answer_batch = lose
    results = await platform.client.submit_many((str(number), task()) for number in range(1100))

    assert len(platform.requests) == 1
    assert all(isinstance(one, TransportError) for one in results)
    assert [getattr(one, "outcome_unknown", None) for one in results] == [True] * 500 + [False] * 600

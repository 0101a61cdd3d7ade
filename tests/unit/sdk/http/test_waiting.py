"""Waiting for the end of tasks, and submitting patiently, against a platform that a test plays itself."""

from __future__ import annotations

import asyncio
import json
import time
from typing import TYPE_CHECKING, Any

import httpx
import pytest

from orbit.protocol.json.values import Secret
from orbit.protocol.limits import Limits
from orbit.sdk import (
    Credentials,
    HTTPError,
    InvalidRequest,
    OrbitClient,
    TaskNotSucceeded,
    TransportError,
    UnexpectedResult,
)
from orbit.sdk.http.waiting import FIRST_PAUSE_S, HELD
from tests.support.processes.waiting import until
from tests.support.timeouts import time_out
from tests.unit.sdk.test_client import ID, QUEUE, TASK

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable

pytestmark = pytest.mark.lowest

WAIT_S = 20.0


class Platform:
    """Answers requests as a test says, and counts them."""

    def __init__(self) -> None:
        self.task: dict[str, Any] = dict(TASK)
        self.ended = asyncio.Event()
        self.failures: list[Callable[[], httpx.Response]] = []
        self.seen: list[httpx.Request] = []
        self.held = self.most_held = 0

    async def __call__(self, request: httpx.Request) -> httpx.Response:
        """Answer one request."""
        self.seen.append(request)
        await asyncio.sleep(0)  # as a real request, so that others can wait for it
        if self.failures:
            return self.failures.pop(0)()
        if request.url.path == "/v1/tasks":
            return httpx.Response(201, json={"task": self.task, "created": True})
        if request.url.path == "/v1/tasks/batch/read":
            ids = json.loads(request.content)["task_ids"]
            return httpx.Response(200, json={"verdicts": [{"task": self.task | {"task_id": one}} for one in ids]})
        if "wait_s" in request.url.params:
            self.held += 1
            self.most_held = max(self.most_held, self.held)
            try:
                await self.ended.wait()
            finally:
                self.held -= 1
        return httpx.Response(200, json=self.task)

    def end(self, state: str, **given: Any) -> None:
        """Let the task end."""
        self.task |= {"state": state, **given}
        self.ended.set()


def refused(status: int, code: str) -> httpx.Response:
    """An error of the platform."""
    return httpx.Response(status, json={"code": code, "message": "m", "request_id": ID})


def lost() -> httpx.Response:
    """No answer."""
    raise httpx.ReadError("reset")


@pytest.fixture
def platform() -> Platform:
    """The platform."""
    return Platform()


@pytest.fixture
async def client(platform: Platform) -> AsyncIterator[OrbitClient]:
    """A client of it."""
    credentials = Credentials(token=Secret("orb_" + "a" * 43), queue_id=QUEUE)
    async with OrbitClient(
        "http://127.0.0.1", credentials, limits=Limits(), transport=httpx.MockTransport(platform)
    ) as made:
        yield made


async def test_a_result_is_awaited_with_one_request(platform: Platform, client: OrbitClient) -> None:
    handle = await client.submit("text.normalize", {"text": "a"}, key="order-1", max_attempts=3)
    waiting = asyncio.create_task(handle.result(dict[str, str], timeout=WAIT_S))
    async with asyncio.timeout(WAIT_S):
        while not platform.held:
            await asyncio.sleep(0)
    platform.end("SUCCEEDED", result={"text": "A"})

    assert await waiting == {"text": "A"}
    submitted, _ = platform.seen
    assert submitted.headers["idempotency-key"] == "order-1"
    body = json.loads(submitted.content)
    assert (body["handler"], body["payload"], body["retry"]["max_attempts"]) == ("text.normalize", {"text": "a"}, 3)


async def test_a_submission_without_an_answer_is_repeated_with_the_same_key(
    platform: Platform, client: OrbitClient
) -> None:
    platform.failures = [lost, lambda: refused(503, "UNAVAILABLE")]

    handle = await client.submit("text.normalize", None)

    assert handle.task_id == ID
    assert len({one.headers["idempotency-key"] for one in platform.seen}) == 1
    assert len({one.content for one in platform.seen}) == 1
    assert len(platform.seen) == 3


async def test_the_patience_of_a_submission_ends(platform: Platform, client: OrbitClient) -> None:
    platform.failures = [lost] * 100

    with pytest.raises(TransportError) as error:
        await client.submit("text.normalize", None, patience_s=0.3)

    assert error.value.outcome_unknown


async def test_a_permanent_refusal_is_not_repeated(platform: Platform, client: OrbitClient) -> None:
    platform.failures = [lambda: refused(409, "IDEMPOTENCY_CONFLICT")]

    with pytest.raises(HTTPError):
        await client.submit("text.normalize", None)

    assert len(platform.seen) == 1


@pytest.mark.parametrize(("logged", "place"), [("0", r"\.price"), ("wrong", r"\.price"), ("1", r"\[member 1\]")])
async def test_a_payload_that_is_no_json_is_not_sent_and_its_key_is_named_unless_errors_are_logged(
    platform: Platform, client: OrbitClient, monkeypatch: pytest.MonkeyPatch, logged: str, place: str
) -> None:
    monkeypatch.setenv("ORBIT_LOG_TRACEBACKS", logged)

    with pytest.raises(InvalidRequest, match=rf"payload: float at \${place} cannot be written as JSON"):
        await client.submit("text.normalize", {"price": float("nan")})

    assert platform.seen == []


@pytest.mark.parametrize("state", ["FAILED", "CANCELLED", "NEEDS_REVIEW"])
async def test_every_other_end_is_an_exception_with_the_task(
    platform: Platform, client: OrbitClient, state: str
) -> None:
    platform.end(state, error_code="NO_STOCK", result={"secret": 1})

    with pytest.raises(TaskNotSucceeded) as error:
        await client.task(ID).result(timeout=WAIT_S)

    assert error.value.task.state == state
    assert str(error.value) == f"task {ID} is {state} (NO_STOCK)"
    assert "secret" not in repr(error.value)


async def test_a_result_of_another_type_is_an_exception_without_the_result(
    platform: Platform, client: OrbitClient
) -> None:
    platform.end("SUCCEEDED", result="secret")

    with pytest.raises(UnexpectedResult) as error:
        await client.task(ID).result(int, timeout=WAIT_S)

    assert "secret" not in str(error.value)
    assert error.value.__context__ is None


async def test_a_wait_survives_an_outage_and_ends_with_its_timeout(platform: Platform, client: OrbitClient) -> None:
    platform.failures = [lost, lambda: refused(503, "UNAVAILABLE")]
    waiting = asyncio.create_task(client.task(ID).wait(timeout=1_000))
    await until(lambda: platform.held == 1)
    await time_out(1_000)
    with pytest.raises(TimeoutError):
        await waiting
    assert platform.held == 0
    assert len(platform.seen) == 3
    platform.end("SUCCEEDED")

    assert await client.task(ID).result(timeout=WAIT_S) is None


async def test_many_waits_leave_connections_for_other_calls(platform: Platform, client: OrbitClient) -> None:
    waits = [asyncio.create_task(client.task(f"{number:032x}").wait(WAIT_S)) for number in range(4 * HELD)]
    async with asyncio.timeout(WAIT_S):
        while not any(one.url.path == "/v1/tasks/batch/read" for one in platform.seen):
            await asyncio.sleep(0.01)
    assert platform.held == HELD
    platform.end("SUCCEEDED")

    await asyncio.gather(*waits)
    assert platform.most_held == HELD


async def test_a_node_that_answers_at_once_is_not_asked_without_a_pause(
    platform: Platform, client: OrbitClient
) -> None:
    platform.ended.set()  # it answers, but the task goes on
    begun = time.monotonic()
    waiting = asyncio.create_task(client.task(ID).wait(timeout=WAIT_S))
    await until(lambda: len(platform.seen) >= 4)
    assert time.monotonic() - begun >= (len(platform.seen) - 1) * FIRST_PAUSE_S > 0.1
    platform.end("SUCCEEDED")
    await waiting

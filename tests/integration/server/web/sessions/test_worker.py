"""Workers over real sockets: greeting, capacity, dispatch, cancellation, fencing, drain, and how it all ends."""

from __future__ import annotations

import asyncio
import json
from dataclasses import replace
from typing import TYPE_CHECKING, Any, NoReturn

import httpx
import pytest
from structlog.testing import capture_logs
from websockets.exceptions import InvalidStatus

from orbit.protocol.http.tasks import TaskState
from orbit.protocol.json.values import Secret, new_id
from orbit.protocol.limits import Limits
from orbit.protocol.schemas import worker_schema
from orbit.protocol.worker import frames as worker_frames
from orbit.protocol.worker.attempt import AttemptState, Disposition, Outcome
from orbit.protocol.worker.frames import Capability, Capacity
from orbit.server.services.workers import attempts, worker_state
from orbit.server.services.workers.new_tasks import kind_of
from orbit.server.web.sessions.socket import PATIENCE
from orbit.server.web.sessions.worker import Worker
from tests.support.platform.nodes import Api, fresh_credentials, running_node
from tests.support.platform.rows import rows
from tests.support.processes.waiting import until
from tests.support.timeouts import time_out
from tests.support.wire.client import DEADLINE_S, Refusal, upgraded
from tests.support.wire.worker_client import TEXT, WorkerClient, registration, report, socket

if TYPE_CHECKING:
    from collections.abc import Iterable
    from contextlib import AbstractAsyncContextManager

    from orbit.mysql.dsn import DSN
    from orbit.protocol.session.machine import Push
    from orbit.protocol.worker.assignment import Assignment
    from orbit.protocol.worker.attempt import CommandResult, Lease
    from tests.support.platform.nodes import Node


@pytest.fixture
def token(credentials: dict[str, Any]) -> str:
    """This test's credential."""
    bearer: str = credentials["token"]
    return bearer


def opened(
    node: Node, token: str, hello: worker_frames.Hello, **given: Any
) -> AbstractAsyncContextManager[WorkerClient]:
    """A worker at this node."""
    return WorkerClient.open(node.base_url, token, hello, **given)


async def submit(api: Api, **given: Any) -> str:
    """Submit a task; its id."""
    accepted = (await api.submit(**given)).json()
    task_id: str = accepted["task"]["task_id"]
    return task_id


async def shown(api: Api, task_id: str) -> dict[str, Any]:
    """The task as the interface shows it."""
    task: dict[str, Any] = (await api.http.get(f"/v1/tasks/{task_id}")).json()
    return task


async def test_a_task_goes_through_a_worker(api: Api, node: Node, token: str) -> None:
    task_id = await submit(api, payload={"text": "  Hello Orbit  "})

    async with opened(node, token, registration(api.queue_id), capacity=4) as worker:
        assignment = await worker.assignment()
        assert assignment.task.task_id == task_id
        assert assignment.task.payload == {"text": "  Hello Orbit  "}
        assert (assignment.task.attempt_number, assignment.attempt.epoch) == (1, 1)
        started = await worker.start(assignment.attempt)
        assert (started.lease.state, started.lease.active) == (AttemptState.RUNNING, True)
        finished = await worker.finish(report(assignment.attempt, result='{"text":"HELLO ORBIT"}'))

    assert finished.disposition is Disposition.APPLIED
    assert finished.receipt.task_state is TaskState.SUCCEEDED
    assert (finished.lease.state, finished.lease.active) == (AttemptState.ENDED, False)
    task = await shown(api, task_id)
    assert (task["state"], task["version"], task["attempt_count"]) == ("SUCCEEDED", "4", 1)
    assert task["result"] == {"text": "HELLO ORBIT"}


async def test_a_waiting_worker_gets_a_new_task_at_once(api: Api, platform_dsn: DSN, token: str) -> None:
    """The node would look again only after an hour: the submit itself wakes the worker."""
    async with (
        running_node(platform_dsn, limits=Limits(node_poll_s=3600)) as slow,
        opened(slow, token, registration(api.queue_id), capacity=1) as worker,
        api_at(slow, api) as here,
    ):
        task_id = await submit(here)
        first = await worker.assignment()
        assert first.task.task_id == task_id
        # And so does the end of the one that it holds.
        other = await submit(here)
        await worker.start(first.attempt)
        await worker.finish(report(first.attempt))
        assert (await worker.assignment()).task.task_id == other


async def test_the_end_of_a_task_is_answered_before_the_next_one_arrives(
    api: Api, node: Node, token: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Both are committed together. A worker with room for one task must never have two."""
    for _ in range(6):
        await submit(api)
    async with opened(node, token, registration(api.queue_id), capacity=1) as worker:
        answered: list[int] = []
        take = worker.pushed

        def pushed(push: Push) -> None:
            answered.append(len(worker.answers))
            take(push)

        monkeypatch.setattr(worker, "pushed", pushed)
        before = len(worker.answers)
        held = (await worker.assignment()).attempt
        for _ in range(5):
            await worker.start(held)
            await worker.finish(report(held))
            held = (await worker.assignment()).attempt
        assert answered[-5:] == [before + 2 * number for number in range(1, 6)]


async def test_a_task_does_not_overtake_an_older_one_of_another_node(
    api: Api, node: Node, platform_dsn: DSN, token: str
) -> None:
    """The worker's node does not know the older task yet when it accepts the newer one."""
    async with (
        opened(node, token, registration(api.queue_id), capacity=1) as worker,
        running_node(platform_dsn) as other,
        api_at(other, api) as there,
    ):
        older, newer = await submit(there), await submit(api)
        first = await worker.assignment()
        assert first.task.task_id == older
        await worker.start(first.attempt)
        await worker.finish(report(first.attempt))
        assert (await worker.assignment()).task.task_id == newer


async def test_a_confirmed_capacity_counts_for_tasks_that_are_submitted_meanwhile(
    api: Api, node: Node, token: str
) -> None:
    async with opened(node, token, registration(api.queue_id), capacity=1) as worker:
        for _ in range(8):
            submitting = asyncio.create_task(submit(api))
            await worker.capacity(0)
            before = worker.assignments.qsize()
            task_id = await submitting
            await worker.capacity(0)  # everything that was sent before this answer has arrived
            assert worker.assignments.qsize() == before
            await worker.capacity(1)
            given = await worker.assignment()
            assert given.task.task_id == task_id
            await worker.start(given.attempt)
            await worker.finish(report(given.attempt))


async def test_a_task_that_was_submitted_elsewhere_is_found(
    api: Api, node: Node, platform_dsn: DSN, token: str
) -> None:
    async with running_node(platform_dsn) as other, opened(other, token, registration(api.queue_id), capacity=1) as one:
        task_id = await submit(api)
        assert (await one.assignment()).task.task_id == task_id


def api_at(node: Node, api: Api) -> Api:
    """The same credential at another node."""
    token = api.http.headers["Authorization"].removeprefix("Bearer ")
    return Api(node.base_url, {"queue_id": api.queue_id, "token": token})


async def test_a_welcome_says_what_the_session_is(api: Api, node: Node, token: str) -> None:
    hello = registration(api.queue_id)
    async with opened(node, token, hello) as worker:
        welcome = worker.welcome
        assert welcome is not None
        assert (welcome.instance_id, welcome.queue_id, welcome.revision) == (hello.instance_id, api.queue_id, 1)
        assert (welcome.capacity, welcome.drain, welcome.sequence) == (0, False, None)
        assert (welcome.session_until - welcome.server_time).total_seconds() == 45
        confirmed = await worker.capacity(3)
        assert (confirmed.sequence, confirmed.capacity, confirmed.drain, confirmed.revision) == (1, 3, False, 1)
        assert confirmed.session_until > welcome.session_until


async def test_nothing_is_dispatched_before_the_first_capacity(api: Api, node: Node, token: str) -> None:
    task_id = await submit(api)
    hello = registration(api.queue_id)
    async with opened(node, token, hello, capacity=1) as worker:
        held = (await worker.assignment()).attempt
    other = await submit(api)

    async with opened(node, token, hello) as worker:
        lease = await worker.resume(held)
        assert (lease.task_id, lease.state, lease.active) == (task_id, AttemptState.LEASED, True)
        # Its own place is taken by what it holds, one more is free.
        assert worker.assignments.empty()
        await worker.capacity(2)
        assert (await worker.assignment()).task.task_id == other
        await worker.start(held)


async def test_capacity_renews_the_session_and_no_lease(api: Api, node: Node, token: str) -> None:
    task_id = await submit(api)
    async with opened(node, token, registration(api.queue_id), capacity=1) as worker:
        attempt = (await worker.assignment()).attempt
        before = await rows(node, "SELECT lease_until FROM attempts WHERE task_id = :id", id=task_id)
        again = await worker.request("worker.capacity", Capacity(sequence=1, capacity=1, drain=False))
        assert again.sequence == 1
        assert await rows(node, "SELECT lease_until FROM attempts WHERE task_id = :id", id=task_id) == before
        assert (await worker.resume(attempt)).lease_until == (await worker.resume(attempt)).lease_until


async def test_a_worker_never_has_more_than_eight_assignments_to_read(api: Api, node: Node, token: str) -> None:
    """A client keeps eight unread and closes beyond. Tasks have one attempt: none may be lost."""
    task_ids = {await submit(api) for _ in range(20)}

    async with opened(node, token, registration(api.queue_id, capacity=20), capacity=20) as worker:
        done: set[str] = set()
        most = 0
        while len(done) < len(task_ids):
            held = [await worker.assignment()]
            # All that there is now: the second answer comes after what the first started.
            await worker.capacity(20)
            await worker.capacity(20)
            held += [worker.assignments.get_nowait() for _ in range(worker.assignments.qsize())]
            most = max(most, len(held))
            for one in held:
                await worker.start(one.attempt)
                await worker.finish(report(one.attempt))
                done.add(one.task.task_id)

    assert most == 8
    assert done == task_ids


async def test_a_worker_that_starts_nothing_gets_few_tasks(api: Api, node: Node, token: str) -> None:
    """It may be dead, and most tasks have only one attempt. Eight are sent, and one waits in the node."""
    async with opened(node, token, registration(api.queue_id, capacity=16), capacity=16) as worker:
        for _ in range(8):
            await submit(api)
            await worker.assignment()
        for _ in range(4):
            await submit(api)
            await worker.capacity(16)
            await worker.capacity(16)  # the second answer comes after what the first one has started
        states = dict(
            await rows(node, "SELECT state, COUNT(*) FROM tasks WHERE queue_id = :id GROUP BY 1", id=api.queue_id)
        )
        assert states == {"LEASED": 9, "WAITING": 3}


async def test_a_draining_worker_still_gets_what_was_assigned_to_it(api: Api, node: Node, token: str) -> None:
    """Sixteen tasks are assigned, and eight of them were sent. Each has one attempt, which it would lose."""
    task_ids = {await submit(api) for _ in range(16)}
    async with opened(node, token, registration(api.queue_id), capacity=16) as worker:
        held = [await worker.assignment() for _ in range(8)]
        await worker.capacity(0, drain=True)
        done: set[str] = set()
        while held:
            one = held.pop()
            await worker.start(one.attempt)
            # The next one arrives before the answer, so a worker without attempts knows that there are no others.
            held += [worker.assignments.get_nowait() for _ in range(worker.assignments.qsize())]
            await worker.finish(report(one.attempt))
            done.add(one.task.task_id)
    assert done == task_ids


async def test_what_was_assigned_and_did_not_arrive_is_assigned_again(
    api: Api, node: Node, platform_dsn: DSN, token: str
) -> None:
    """Over whichever node the worker comes back: the same attempts with the same proofs, and no new ones."""
    for number in range(6):
        await submit(api, payload={"n": str(number)}, concurrency_key=f"k{number}")
    hello = registration(api.queue_id, concurrency_keys=True)
    async with opened(node, token, hello, capacity=5) as worker:
        started, resumed, *lost = [await worker.assignment() for _ in range(5)]
        await worker.start(started.attempt)

    async with running_node(platform_dsn) as other, opened(other, token, hello) as worker:
        await worker.resume(resumed.attempt)
        # It wants to hold no more than four now, and has two of them.
        await worker.capacity(4)
        again = [await worker.assignment() for _ in range(2)]
        await worker.capacity(4)
        assert worker.assignments.empty()
        await worker.capacity(5)
        again.append(await worker.assignment())
        await worker.capacity(5)
        assert worker.assignments.empty()

        def told(some: Iterable[Assignment]) -> dict[str, tuple[object, ...]]:
            return {one.task.task_id: (one.task, one.attempt, one.lease.active, one.lease.lease_until) for one in some}

        assert told(again) == told(lost)
        for one in (resumed, *again):
            assert (await worker.start(one.attempt)).disposition is Disposition.APPLIED
        for one in (started, resumed, *again):
            await worker.finish(report(one.attempt))
            assert (await shown(api, one.task.task_id))["attempt_count"] == 1
        assert (await worker.assignment()).task.payload == {"n": "5"}


@pytest.mark.long
async def test_no_more_than_32_cancellations_are_told_until_attempts_end(api: Api, node: Node, token: str) -> None:
    """A client keeps 32 unread and closes beyond; those that are left follow, in a new session all of them."""
    hello = registration(api.queue_id, capacity=40, cancellation_notifications=True)
    async with opened(node, token, hello, capacity=40) as worker:
        attempts = {}
        for _ in range(40):
            await submit(api)
            attempt = (await worker.assignment()).attempt
            attempts[attempt.attempt_id] = attempt
            await worker.start(attempt)
        await rows(
            node, "UPDATE tasks SET cancel_requested_at = UTC_TIMESTAMP(6) WHERE queue_id = :id", id=api.queue_id
        )
        first = {(await worker.cancellation()).attempt_id for _ in range(32)}
        for _ in range(2):
            await worker.capacity(40)
        assert worker.cancellations.empty()
        # A renewal says nothing of what was read.
        ending, *others = first
        await worker.renew(attempts[others[0]])
        await worker.capacity(40)
        assert worker.cancellations.empty()
        await worker.finish(report(attempts[ending], Outcome.CANCELLED))
        assert (await worker.cancellation()).attempt_id not in first

    async with opened(node, token, hello, capacity=40) as worker:
        told: set[str] = set()
        while len(told) < 39:
            one = (await worker.cancellation()).attempt_id
            await worker.finish(report(attempts[one], Outcome.CANCELLED))
            told.add(one)
    assert told == attempts.keys() - {ending}


async def test_capacity_zero_stops_claims_and_releases_nothing(api: Api, node: Node, token: str) -> None:
    await submit(api)
    async with opened(node, token, registration(api.queue_id), capacity=2) as worker:
        held = (await worker.assignment()).attempt
        await worker.capacity(0)
        task_id = await submit(api)
        await worker.start(held)
        assert (await worker.finish(report(held))).disposition is Disposition.APPLIED
        async with opened(node, token, registration(api.queue_id), capacity=1) as other:
            assert (await other.assignment()).task.task_id == task_id
        assert worker.assignments.empty()


async def test_a_capacity_beyond_the_hellos_is_refused_and_the_session_goes_on(
    api: Api, node: Node, token: str
) -> None:
    async with opened(node, token, registration(api.queue_id, capacity=2)) as worker:
        with pytest.raises(Refusal) as caught:
            await worker.capacity(3)
        assert caught.value.code == "INVALID_ARGUMENT"
        # Nothing was used up: the same sequence carries what is right.
        welcome = await worker.request("worker.capacity", Capacity(sequence=1, capacity=2, drain=False))
        assert (welcome.sequence, welcome.capacity) == (1, 2)
        await submit(api)
        await worker.assignment()


async def test_drain_survives_reconnecting_and_is_not_undone(api: Api, node: Node, token: str) -> None:
    await submit(api)
    hello = registration(api.queue_id)
    async with opened(node, token, hello, capacity=2) as worker:
        held = (await worker.assignment()).attempt
        assert (await worker.capacity(2, drain=True)).drain is True
        with pytest.raises(Refusal) as caught:
            await worker.capacity(2)
        assert caught.value.code == "STATE_CONFLICT"

    await submit(api)
    async with opened(node, token, hello) as worker:
        assert worker.welcome is not None
        assert worker.welcome.drain is True
        with pytest.raises(Refusal):
            await worker.capacity(2)
        # What it holds, it may still start and report.
        await worker.capacity(2, drain=True)
        await worker.start(held)
        assert (await worker.finish(report(held))).disposition is Disposition.APPLIED
        assert worker.assignments.empty()


async def test_a_request_whose_turn_does_not_come_is_refused_before_its_sender_gives_up(
    api: Api, platform_dsn: DSN, token: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As behind a database that stands still: neither the pusher's look nor another request's work may hold it up."""
    gone, real = asyncio.Event(), (worker_state.look, attempts.resume)

    async def never(*given: object, **named: object) -> NoReturn:
        gone.set()
        await asyncio.Event().wait()
        raise AssertionError

    async with (
        running_node(platform_dsn, limits=Limits(control_s=444)) as node,
        opened(node, token, registration(api.queue_id), capacity=1) as worker,
    ):
        await submit(api)
        attempt = (await worker.assignment()).attempt
        monkeypatch.setattr(worker_state, "look", never)
        await asyncio.wait_for(gone.wait(), DEADLINE_S)
        asking = asyncio.create_task(worker.capacity(1))
        await time_out(PATIENCE * node.platform.limits.control_s)
        with pytest.raises(Refusal) as caught:
            await asking
        assert caught.value.code == "UNAVAILABLE"
        monkeypatch.setattr(worker_state, "look", real[0])
        # What had its turn and is not done keeps the others waiting only so long.
        begun, behind, done, line = asyncio.Event(), asyncio.Event(), asyncio.Event(), Worker.line

        async def slow(*given: Any) -> Lease:
            begun.set()
            await done.wait()
            return await real[1](*given)

        def noting(*given: Any) -> Any:
            behind.set()
            return line(*given)

        monkeypatch.setattr(attempts, "resume", slow)
        first = asyncio.create_task(worker.resume(attempt))
        await until(begun.is_set)
        # Only the second request has so little patience. No timer ends it, so the time has to pass.
        patience_s = 0.05
        monkeypatch.setattr("orbit.server.web.sessions.socket.PATIENCE", patience_s / node.platform.limits.control_s)
        monkeypatch.setattr(Worker, "line", noting)
        second = asyncio.create_task(worker.resume(attempt))
        await until(behind.is_set)
        asyncio.get_running_loop().call_later(patience_s, done.set)
        assert (await first).active
        with pytest.raises(Refusal) as caught:
            await second
        assert caught.value.code == "UNAVAILABLE"


async def test_a_newer_session_fences_the_older_at_once(api: Api, platform_dsn: DSN, token: str) -> None:
    """The node would look by itself only after an hour: the newer hello wakes the older session."""
    hello = registration(api.queue_id)
    async with (
        running_node(platform_dsn, limits=Limits(node_poll_s=3600)) as slow,
        opened(slow, token, hello, capacity=1) as older,
        opened(slow, token, hello, capacity=1) as newer,
        api_at(slow, api) as here,
    ):
        assert newer.welcome is not None
        assert newer.welcome.revision == 2
        assert await older.closed() == 1008
        assert older.ended is not None
        assert older.ended.code == "SESSION_FENCED"
        await submit(here)
        await newer.assignment()


async def test_a_session_is_fenced_from_another_node(api: Api, node: Node, platform_dsn: DSN, token: str) -> None:
    hello = registration(api.queue_id)
    async with (
        running_node(platform_dsn) as other,
        opened(node, token, hello, capacity=1) as older,
        opened(other, token, hello),
    ):
        assert await older.closed() == 1008
        assert older.ended is not None
        assert older.ended.code == "SESSION_FENCED"


async def test_a_fenced_session_learns_it_from_its_next_request(api: Api, platform_dsn: DSN, token: str) -> None:
    """The node of the old session does not look by itself for an hour."""
    hello = registration(api.queue_id)
    await submit(api)
    async with (
        running_node(platform_dsn, limits=Limits(node_poll_s=3600)) as slow,
        running_node(platform_dsn) as other,
        opened(slow, token, hello, capacity=1) as older,
    ):
        await slow.stop_sweeping()
        held = (await older.assignment()).attempt
        older.answers.clear()
        async with opened(other, token, hello) as newer:
            asked = older.start(held), older.resume(held), older.capacity(1), older.finish(report(held))
            answers = await asyncio.gather(*asked, return_exceptions=True)
            assert [one.code for one in answers if isinstance(one, Refusal)] == ["SESSION_FENCED"] * 4
            # Each has an answer of its own, before the connection ends.
            assert len(older.answers) == 4
            assert await older.closed() == 1008
            assert older.ended is not None
            assert older.ended.code == "SESSION_FENCED"
            assert (await newer.resume(held)).state is AttemptState.LEASED


async def test_what_was_under_way_when_a_newer_session_began_has_its_answer(
    api: Api, node: Node, token: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It may have been carried out: cutting it would leave that open."""
    begun, go_on, real = asyncio.Event(), asyncio.Event(), attempts.start

    async def late(*given: Any) -> CommandResult:
        result = await real(*given)
        begun.set()
        await go_on.wait()
        return result

    await submit(api)
    hello = registration(api.queue_id)
    async with opened(node, token, hello, capacity=1) as older:
        attempt = (await older.assignment()).attempt
        monkeypatch.setattr(attempts, "start", late)
        starting = asyncio.create_task(older.start(attempt))
        await asyncio.wait_for(begun.wait(), DEADLINE_S)
        async with opened(node, token, hello) as newer:
            assert (await newer.resume(attempt)).state is AttemptState.RUNNING
            go_on.set()
            assert (await starting).disposition is Disposition.APPLIED
            assert await older.closed() == 1008


CHANGED: dict[str, Any] = {
    "capacity": 15,
    "capabilities": (TEXT, Capability(handler="other", handler_version="v1", payload_version="v1")),
    "cancellation_notifications": True,
    "concurrency_keys": True,
}


@pytest.mark.parametrize("changed", CHANGED)
async def test_an_instance_is_what_its_first_hello_said(api: Api, node: Node, token: str, changed: str) -> None:
    hello = registration(api.queue_id)
    async with opened(node, token, hello) as worker:
        with pytest.raises(Refusal) as caught:
            async with opened(node, token, replace(hello, **{changed: CHANGED[changed]})):
                pass
        assert caught.value.code == "IDEMPOTENCY_CONFLICT"
        # Who was refused has fenced nobody.
        await worker.capacity(1)


async def test_the_order_of_capabilities_does_not_matter(api: Api, node: Node, token: str) -> None:
    both = CHANGED["capabilities"]
    hello = registration(api.queue_id, capabilities=both)
    async with opened(node, token, hello):
        pass
    async with opened(node, token, replace(hello, capabilities=both[::-1])) as worker:
        assert worker.welcome is not None
        assert worker.welcome.revision == 2


async def test_an_instance_belongs_to_its_secret_and_its_credential(
    api: Api, node: Node, platform_dsn: DSN, credentials: dict[str, Any]
) -> None:
    hello = registration(api.queue_id)
    names = {name: credentials[name] for name in ("application", "namespace", "environment", "queue")}
    colleague = await fresh_credentials(platform_dsn, **names)
    async with opened(node, credentials["token"], hello) as worker:
        with pytest.raises(Refusal) as caught:
            async with opened(node, credentials["token"], replace(hello, instance_secret=Secret.new())):
                pass
        assert caught.value.code == "INVALID_PROOF"
        with pytest.raises(Refusal) as caught:
            async with opened(node, colleague["token"], hello):
                pass
        assert caught.value.code == "IDEMPOTENCY_CONFLICT"
        await worker.capacity(1)


async def test_first_hellos_of_one_instance_at_once_make_two_sessions(api: Api, node: Node, token: str) -> None:
    hello = registration(api.queue_id)

    async def greet() -> int:
        async with opened(node, token, hello) as worker:
            assert worker.welcome is not None
            return worker.welcome.revision

    assert sorted(await asyncio.gather(*(greet() for _ in range(4)))) == [1, 2, 3, 4]


async def test_who_may_not_work_is_refused_before_the_upgrade(node: Node, platform_dsn: DSN, token: str) -> None:
    producer = await fresh_credentials(platform_dsn, worker_access=False)
    for bearer, subprotocol, status in (
        (producer["token"], worker_frames.SUBPROTOCOL, 403),
        (Secret.new().reveal(), worker_frames.SUBPROTOCOL, 401),
        (token, "pulse.events.v1", 426),
    ):
        with pytest.raises(InvalidStatus) as caught:
            async with upgraded(node.base_url, worker_frames.PATH, bearer, subprotocol):
                pass
        assert caught.value.response.status_code == status


async def test_a_resting_session_notices_that_another_node_has_cancelled_the_task_that_it_was_handed(
    api: Api, node: Node, platform_dsn: DSN, token: str
) -> None:
    hello = registration(api.queue_id, cancellation_notifications=True)
    async with running_node(platform_dsn) as other, opened(node, token, hello, capacity=2) as worker:
        await submit(api)
        short = (await worker.assignment()).attempt
        await worker.start(short)
        await worker.finish(report(short))
        task_id = await submit(api)
        await worker.start((await worker.assignment()).attempt)
        await intent(other, task_id)
        async with asyncio.timeout(node.platform.limits.node_rest_s / 2):
            assert (await worker.cancellation()).task_id == task_id


@pytest.mark.parametrize("asked", [True, False])
async def test_a_cancel_intent_is_told_once_in_a_session_to_who_asked(
    api: Api, node: Node, token: str, asked: bool
) -> None:
    task_id, other_id = await submit(api), await submit(api)
    hello = registration(api.queue_id, cancellation_notifications=asked)
    async with opened(node, token, hello, capacity=2) as worker:
        attempts = {one.task.task_id: one.attempt for one in [await worker.assignment(), await worker.assignment()]}
        for one in attempts.values():
            await worker.start(one)
        await intent(node, task_id)
        if not asked:
            # The one who does not listen learns it from its own questions.
            assert (await worker.resume(attempts[task_id])).cancel_requested_at is not None
            assert worker.cancellations.empty()
            return
        told = await worker.cancellation()
        assert (told.task_id, told.attempt_id, told.epoch) == (task_id, attempts[task_id].attempt_id, 1)
        # The next one told is the other task's: the first was not told again.
        await intent(node, other_id)
        assert (await worker.cancellation()).task_id == other_id
        assert worker.cancellations.empty()

    async with opened(node, token, hello, capacity=2) as worker:
        again = {(await worker.cancellation()).task_id for _ in range(2)}
        assert again == {task_id, other_id}
        result = await worker.finish(report(attempts[task_id], Outcome.CANCELLED))
        assert result.receipt.task_state is TaskState.CANCELLED


async def intent(node: Node, task_id: str) -> None:
    """Store a cancel intent and nothing else."""
    await rows(node, "UPDATE tasks SET cancel_requested_at = UTC_TIMESTAMP(6) WHERE task_id = :id", id=task_id)


async def test_a_refused_request_costs_only_itself(api: Api, node: Node, token: str) -> None:
    await submit(api)
    async with opened(node, token, registration(api.queue_id), capacity=1) as worker:
        attempt = (await worker.assignment()).attempt
        for wrong in (replace(attempt, lease_secret=Secret.new()), replace(attempt, attempt_id=new_id())):
            with pytest.raises(Refusal):
                await worker.start(wrong)
        await worker.start(attempt)


async def test_the_largest_payload_fits_into_an_assignment(api: Api, node: Node, token: str) -> None:
    payload = "x" * (Limits().payload_bytes - 2)
    longest = {"handler": "h" * 128, "handler_version": "v" * 64, "payload_version": "p" * 64}
    task_id = await submit(api, payload=payload, concurrency_key="k" * 128, priority=9, **longest)
    hello = registration(api.queue_id, capabilities=(Capability(**longest),), concurrency_keys=True)
    async with opened(node, token, hello, capacity=1) as worker:
        assignment = await worker.assignment()
        assert (assignment.task.task_id, assignment.task.payload) == (task_id, payload)


async def test_a_payload_that_was_broken_by_hand_costs_its_own_task_only(api: Api, node: Node, token: str) -> None:
    broken, other = await submit(api), await submit(api)
    await rows(node, "UPDATE tasks SET payload = :payload WHERE task_id = :task_id", payload='{"a":}', task_id=broken)
    with capture_logs() as logs:
        async with opened(node, token, registration(api.queue_id), capacity=2) as worker:
            assignment = await worker.assignment()
            await worker.start(assignment.attempt)

    assert assignment.task.task_id == other
    assert [(line["task_id"], line["reason"]) for line in logs if line["event"] == "task cannot be sent"] == [
        (broken, "body.task.payload: invalid JSON at byte 5: a value is missing")
    ]


async def test_the_largest_result_reaches_the_task(api: Api, node: Node, token: str) -> None:
    task_id = await submit(api)
    result = '"' + "ä" * (128 * 1024 - 1) + '"'
    assert len(result.encode()) == Limits().result_bytes
    async with opened(node, token, registration(api.queue_id), capacity=1) as worker:
        attempt = (await worker.assignment()).attempt
        await worker.start(attempt)
        await worker.finish(report(attempt, result=result))
    assert (await shown(api, task_id))["result"] == json.loads(result)


@pytest.mark.parametrize(("extra", "code"), [(0, None), (1, 1009)])
async def test_a_frame_may_have_512_kib_and_not_one_byte_more(
    api: Api, node: Node, token: str, extra: int, code: int | None
) -> None:
    async with socket(node.base_url, token) as connection:
        client = WorkerClient(connection)
        frame = client.session.hello(registration(api.queue_id), new_id()).decode()
        await connection.send(frame + " " * (512 * 1024 + extra - len(frame)))
        async with asyncio.timeout(DEADLINE_S):
            if code is None:
                assert json.loads(await connection.recv())["type"] == "worker.welcome"
            else:
                await connection.wait_closed()
                assert connection.close_code == code


async def test_a_stopping_node_gives_out_nothing_more(api: Api, platform_dsn: DSN, token: str) -> None:
    async with (
        running_node(platform_dsn) as stopping,
        opened(stopping, token, registration(api.queue_id), capacity=1) as worker,
        api_at(stopping, api) as here,
    ):
        await stopping.until_waiting(kind_of(api.queue_id, TEXT))
        stopping.platform.draining.set()
        # Submitted here, so that the worker's pusher looks before this is answered.
        task_id = await submit(here)
        # It still answers.
        await worker.capacity(1)
        assert worker.assignments.empty()
        assert (await shown(api, task_id))["state"] == "WAITING"


async def test_no_log_holds_what_workers_say(api: Api, platform_dsn: DSN, credentials: dict[str, Any]) -> None:
    secrets: list[str] = [credentials["token"]]
    with capture_logs() as logs:
        async with running_node(platform_dsn) as quiet:
            await submit(api, payload="payload-canary")
            hello = registration(api.queue_id)
            async with opened(quiet, credentials["token"], hello, capacity=1) as worker:
                attempt = (await worker.assignment()).attempt
                with pytest.raises(Refusal):
                    await worker.start(replace(attempt, lease_secret=Secret.new()))
                await worker.start(attempt)
                await worker.finish(report(attempt, Outcome.FAILED, result='"result-canary"'))
            secrets += [hello.instance_secret.reveal(), attempt.lease_secret.reveal()]
    text = repr(logs)
    assert "worker greeted" in text
    for secret in (*secrets, "payload-canary", "result-canary"):
        assert secret not in text


async def test_the_schema_is_published(node: Node) -> None:
    async with httpx.AsyncClient(base_url=node.base_url, trust_env=False) as http:
        answer = await http.get("/v1/schemas/worker.schema.json")
    assert answer.content == worker_schema()
    assert answer.headers["Content-Type"] == "application/json"

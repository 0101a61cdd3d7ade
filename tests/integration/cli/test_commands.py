"""`orbit task`, `orbit queue` and `orbit sub` as processes against a real platform."""

from __future__ import annotations

import asyncio
import json
import socket
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from orbit.protocol.version import VERSION
from orbit.protocol.worker.attempt import Outcome
from tests.support.platform.nodes import fresh_credentials
from tests.support.platform.reviews import Floor
from tests.support.platform.rows import rows
from tests.support.processes.shell import DEADLINE_S, Shell
from tests.support.wire.worker_client import report
from tests.unit.sdk.test_client import TASK

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from orbit.mysql.dsn import DSN
    from tests.support.platform.nodes import Api, Node


@pytest.fixture
async def floor(node: Node, api: Api) -> AsyncIterator[Floor]:
    """A queue and one worker."""
    async with Floor.open(node.base_url, api) as one:
        yield one


async def test_a_task_is_shown_without_its_contents_unless_they_are_asked_for(orbit: Shell, floor: Floor) -> None:
    one = await floor.running(payload={"wholly": "secret"})
    await floor.worker.finish(report(one.attempt, result='{"also":"secret"}'))

    [shown], [asked] = (
        (await orbit("task", "show", one.task.task_id)).lines(),
        (await orbit("task", "show", one.task.task_id, "--show-result", "--show-payload")).lines(),
    )

    assert (shown["task_id"], shown["state"], shown["version"]) == (one.task.task_id, "SUCCEEDED", "4")
    assert "secret" not in str(shown)
    assert asked == shown | {"payload": '{"wholly":"secret"}', "result": '{"also":"secret"}'}
    [as_json] = (await orbit("task", "show", one.task.task_id, "--json")).objects()
    task = await floor.task(one.task.task_id)
    assert as_json == {name: value for name, value in task.items() if name not in {"payload", "result"}}


async def test_a_person_finds_a_review_looks_at_it_and_resolves_it(orbit: Shell, floor: Floor) -> None:
    one = await floor.under_review()
    task_id = one.task.task_id

    [listed] = (await orbit("task", "list")).lines()
    resolved = await orbit(
        *("task", "resolve", task_id, "--outcome", "succeeded"),
        *("--evidence", "seen in the ledger", "--result", '{"n":1.10}', "--key", "my-key"),
    )
    again = await orbit(
        *("task", "resolve", task_id, "--outcome", "SUCCEEDED", "--key", "my-key"),
        *("--evidence-file", "-", "--result", '{"n":1.10}'),
        stdin='"seen in the ledger"',
    )
    other = await orbit("task", "resolve", task_id, "--outcome", "cancelled", "--evidence", "no")
    history = await orbit("task", "history", task_id)

    assert (listed["task_id"], listed["state"], listed["error_code"]) == (task_id, "NEEDS_REVIEW", "TEST")
    assert (resolved.lines()[0]["state"], resolved.lines()[0]["version"]) == ("SUCCEEDED", "5")
    assert (resolved.err, again.code, again.out) == ("", 0, resolved.out)
    assert (other.code, other.out) == (1, "")
    assert "error: HTTP 409 STATE_CONFLICT request_id=" in other.err
    assert "only NEEDS_REVIEW can be resolved" in other.err
    assert (await orbit("task", "list")).lines() == []
    assert [(one["record"], one.get("event_type"), one.get("action")) for one in history.lines()] == [
        ("attempt", None, None),
        ("event", "task.submitted", None),
        ("event", "task.leased", None),
        ("event", "task.started", None),
        ("event", "task.needs_review", None),
        ("event", "task.succeeded", None),
        ("audit", None, "task.resolve"),
    ]
    assert "ledger" not in history.out
    assert "1.10" not in history.out
    asked = await orbit("task", "history", task_id, "--show-result", "--show-evidence", "--json")
    assert '"n":1.10' in asked.out
    assert asked.objects()[-1]["evidence"] == "seen in the ledger"


async def test_history_shows_every_attempt_and_what_was_said_too_late(orbit: Shell, floor: Floor) -> None:
    one = await floor.under_review()
    await floor.worker.finish(report(one.attempt, result='"late"'))

    found = (await orbit("task", "history", one.task.task_id)).lines()

    attempt, late = found[0], found[1]
    assert (attempt["record"], attempt["epoch"], attempt["outcome"]) == ("attempt", "1", "UNKNOWN")
    assert attempt["decision"] == "RECONCILIATION_REQUIRED"
    assert (late["record"], late["attempt_id"], late["outcome"]) == (
        "evidence",
        one.attempt.attempt_id,
        "SUCCEEDED",
    )
    assert "late" not in str(found).replace("late_", "")


async def test_a_task_is_done_again_and_a_running_one_is_cancelled(orbit: Shell, floor: Floor) -> None:
    old_id = (await floor.under_review()).task.task_id
    retried = await orbit("task", "retry", old_id)
    [new] = retried.lines()
    key = retried.err.removeprefix("operation key ").strip()
    one = await floor.assigned(new["task_id"])
    await floor.worker.start(one.attempt)

    [cancelled] = (await orbit("task", "cancel", new["task_id"])).lines()
    told = await floor.worker.cancellation()
    await floor.worker.finish(report(one.attempt, Outcome.CANCELLED))

    assert new["retry_of"] == old_id
    assert (cancelled["state"], told.task_id) == ("RUNNING", new["task_id"])
    assert "cancel_requested_at" in cancelled
    [again] = (await orbit("task", "retry", old_id, "--key", key)).lines()
    assert (again["task_id"], again["state"]) == (new["task_id"], "CANCELLED")


@pytest.mark.long
async def test_people_get_a_table_that_fits_their_terminal(orbit: Shell, floor: Floor) -> None:
    nothing = await orbit.in_terminal(60, "task", "list", says="there are no tasks in the state NEEDS_REVIEW\n")
    assert nothing == []
    ids = [(await floor.under_review()).task.task_id for _ in range(2)]

    listed = await orbit.in_terminal(60, "task", "list", "--since", "1h")
    shown = await orbit.in_terminal(60, "task", "show", ids[0])
    as_json = await orbit.in_terminal(60, "task", "list", "--json")

    assert [one.split() for one in listed] == [["task_id", "cause", "retried"]] + [
        [one, "TEST", "false"] for one in ids
    ]
    assert [one.split() for one in shown[:2]] == [["task_id", ids[0]], ["state", "NEEDS_REVIEW"]]
    assert [json.loads(one)["task_id"] for one in as_json] == ids


async def test_a_list_goes_on_where_it_ended(orbit: Shell, floor: Floor) -> None:
    ids = [(await floor.under_review()).task.task_id for _ in range(3)]

    first = await orbit("task", "list", "--limit", "2")
    place = first.err.removeprefix("there are more entries; to continue, use --after ").strip()
    second = await orbit("task", "list", "--limit", "2", "--after", place)

    assert [one["task_id"] for one in first.lines() + second.lines()] == ids
    assert second.err == ""


async def test_a_queue_is_shown_paused_limited_and_resumed(orbit: Shell, api: Api) -> None:
    [listed], [shown] = (await orbit("queue", "list")).lines(), (await orbit("queue", "show", api.queue_id)).lines()
    [paused] = (await orbit("queue", "pause")).lines()
    [limited] = (await orbit("queue", "limits", "--concurrency-limit", "3", "--json")).objects()
    [resumed] = (await orbit("queue", "resume", api.queue_id)).lines()
    [free] = (await orbit("queue", "limits", "--none")).lines()
    stranger = await orbit("queue", "show", "f" * 32)

    assert listed == shown
    assert (shown["queue_id"], shown["paused"]) == (api.queue_id, "false")
    assert paused["paused"] == "true"
    assert (limited["paused"], limited["concurrency_limit"]) == (True, 3)
    assert (resumed["paused"], resumed["concurrency_limit"]) == ("false", "3")
    assert free == shown
    assert (stranger.code, stranger.out, stranger.err) == (
        1,
        "",
        "error: the credentials do not give access to this queue\n",
    )


async def test_a_subscription_is_shown_paused_and_resumed_and_its_deliveries_get_more_attempts(
    orbit: Shell, api: Api, node: Node
) -> None:
    subscription_id = (await api.subscribe(event_types=["task.submitted"])).json()["subscription_id"]
    for _ in range(3):
        await api.submit()
    await rows(
        node, "UPDATE deliveries SET state = 'EXPIRED', attempts = 10 WHERE subscription_id = :id", id=subscription_id
    )

    [listed], [shown] = (
        (await orbit("sub", "list")).lines(),
        (await orbit("sub", "show", subscription_id)).lines(),
    )
    [paused] = (await orbit("sub", "pause", subscription_id)).lines()
    [resumed] = (await orbit("sub", "resume", subscription_id)).lines()
    [changed] = (await orbit("sub", "window", subscription_id, "77")).lines()
    assert changed["window"] == "77"
    first = await orbit("sub", "deliveries", subscription_id, "--limit", "2")
    [granted] = (await orbit("sub", "grant", first.lines()[0]["delivery_id"], "--attempts", "5")).lines()

    assert (listed, listed["enabled"], listed["event_types"]) == (shown, "true", '["task.submitted"]')
    assert (paused["enabled"], resumed["enabled"]) == ("false", "true")
    assert [(one["state"], one["attempts"]) for one in first.lines()] == [("EXPIRED", "10")] * 2
    assert first.err.startswith("there are more entries; to continue, use --after ")
    assert (granted["state"], granted["attempt_budget"]) == ("PENDING", "15")


async def test_a_subscription_is_created_once_for_a_key_and_gets_results_unless_told_otherwise(orbit: Shell) -> None:
    [made], [again] = [(await orbit("sub", "create", "--key", "mine", "--json")).objects() for _ in range(2)]
    [other] = (
        await orbit("sub", "create", "--event-type", "task.submitted", "--window", "5", "--attempts", "3", "--json")
    ).objects()
    conflict = await orbit("sub", "create", "--key", "mine", "--window", "5")

    assert made == again
    assert made["event_types"] == ["task.succeeded", "task.failed", "task.cancelled", "task.needs_review"]
    assert (made["enabled"], made["window"], made["attempt_budget"]) == (True, 1000, 10)
    assert (other["event_types"], other["window"], other["attempt_budget"]) == (["task.submitted"], 5, 3)
    assert [one["subscription_id"] for one in (await orbit("sub", "list", "--json")).objects()] == [
        made["subscription_id"],
        other["subscription_id"],
    ]
    assert (conflict.code, "IDEMPOTENCY_CONFLICT" in conflict.err) == (1, True)
    assert ("another --key" in conflict.err, "orbit task" in conflict.err) == (True, False)


@pytest.mark.long
async def test_what_the_credential_may_not_do_is_said_and_the_rest_is_shown(
    tmp_path: Path, node: Node, platform_dsn: DSN, credentials: dict[str, Any], floor: Floor
) -> None:
    names = {name: credentials[name] for name in ("application", "namespace", "environment", "queue")}
    limited = Shell(tmp_path, node.base_url, await fresh_credentials(platform_dsn, **names, task_access=False))
    task_id = (await floor.under_review()).task.task_id

    history = await limited("task", "history", task_id)
    retried = await limited("task", "retry", task_id, "--key", "k")
    unknown = await limited("task", "show", "f" * 32)

    assert [one["record"] for one in history.lines()] == ["attempt"] + ["event"] * 4
    assert history.err == "manual changes are not shown: the credential does not have the permission tasks:manage\n"
    assert (retried.code, retried.out) == (1, "")
    assert "HTTP 403 PERMISSION_DENIED" in retried.err
    assert (unknown.code, unknown.out) == (1, "")
    assert "HTTP 404 NOT_FOUND" in unknown.err


@pytest.mark.long
async def test_a_past_that_cannot_be_read_to_its_end_is_an_error(tmp_path: Path, credentials: dict[str, Any]) -> None:
    """Attempts and events are there, and then the platform's database is not."""
    answers = {
        "f" * 32: (200, TASK),
        "permissions": (200, {"permissions": ["tasks:manage", "tasks:read"], "version": VERSION}),
        "attempts": (200, {"attempts": []}),
        "events": (200, {"events": [{"event_type": "task.submitted"}]}),
        "audit": (503, {"code": "UNAVAILABLE", "message": "try again", "request_id": "f" * 32}),
    }

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        path = (await reader.readline()).split(b" ")[1].decode()
        while (await reader.readline()).strip():
            pass
        status, content = answers[path.rpartition("/")[2]]
        body = json.dumps(content).encode()
        writer.write(f"HTTP/1.1 {status} x\r\nContent-Length: {len(body)}\r\nConnection: close\r\n\r\n".encode() + body)
        await writer.drain()
        writer.close()

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    async with server:
        port = server.sockets[0].getsockname()[1]
        orbit = Shell(tmp_path, f"http://127.0.0.1:{port}", credentials)
        history = await orbit("task", "history", "f" * 32)

    assert (history.code, history.out) == (1, "record=event event_type=task.submitted\n"), history.err
    assert history.err == f"error: HTTP 503 UNAVAILABLE request_id={'f' * 32}: try again\n"


async def test_an_answer_that_is_lost_names_the_key_that_settles_it(
    tmp_path: Path, credentials: dict[str, Any]
) -> None:
    """The request arrives, and the connection ends before the answer."""
    swallowed = asyncio.Event()

    async def swallow(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if b"/v1/permissions" in await reader.readuntil(b"\r\n\r\n"):
            answer = json.dumps({"permissions": [], "version": VERSION})
            writer.write(f"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n{answer}".encode())
        else:
            swallowed.set()
        writer.close()

    server = await asyncio.start_server(swallow, "127.0.0.1", 0)
    async with server:
        port = server.sockets[0].getsockname()[1]
        orbit = Shell(tmp_path, f"http://127.0.0.1:{port}", credentials)
        lost = await orbit("task", "retry", "f" * 32, "--key", "order$17;hi")

    assert swallowed.is_set()
    assert (lost.code, lost.out) == (1, "")
    assert lost.err.endswith("it may have been done; to find out, run the same command with --key 'order$17;hi'\n")


async def test_a_file_of_tasks_has_a_result_for_each_line_and_can_be_submitted_again(
    orbit: Shell, api: Api, tmp_path: Path
) -> None:
    lines: list[dict[str, Any]] = [{"operation_key": f"order-{number}", "payload": number} for number in range(600)]
    lines[1] |= {"handler": "other", "priority": 7, "retry": {"max_attempts": 3}}
    file = tmp_path / "tasks.jsonl"
    file.write_text("\n".join(json.dumps(one) for one in lines))
    arguments = ("task", "submit", "text.normalize", "--idempotent", "--from", str(file), "--json")

    first = (await orbit(*arguments)).objects()
    again = (await orbit(*arguments)).objects()

    assert [(one["line"], one["operation_key"]) for one in first] == [(n + 1, f"order-{n}") for n in range(600)]
    assert [one["created"] for one in (*first, *again)] == [True] * 600 + [False] * 600
    assert [one["task_id"] for one in again] == [one["task_id"] for one in first]
    usual, special = [(await api.http.get(f"/v1/tasks/{one['task_id']}")).json() for one in first[:2]]
    assert (usual["handler"], usual["payload"], usual["retry"]["max_attempts"]) == ("text.normalize", 0, 1)
    assert (special["handler"], special["priority"], special["retry"]["max_attempts"]) == ("other", 7, 3)
    assert usual["recovery_safety"] == special["recovery_safety"] == "IDEMPOTENT"


async def test_lines_that_are_refused_do_not_stop_the_others(orbit: Shell, api: Api) -> None:
    await api.submit("taken")
    lines = [
        '{"operation_key": "a", "payload": 1}',
        "no json",
        '{"payload": 1}',
        '{"operation_key": "taken", "payload": 2}',
        '{"operation_key": "b b", "payload": 1}',
        '{"operation_key": "c", "payload": 1, "colour": "red"}',
        "",
        '{"operation_key": "d", "payload": 1}',
    ]

    done = await orbit("task", "submit", "text.normalize", "--from", "-", "--json", stdin="\n".join(lines))

    found = [json.loads(one) for one in done.out.splitlines()]
    assert [(one["line"], one.get("error")) for one in found] == [
        (1, None),
        (2, "INVALID_ARGUMENT"),
        (3, "INVALID_ARGUMENT"),
        (4, "IDEMPOTENCY_CONFLICT"),
        (5, "INVALID_ARGUMENT"),
        (6, "INVALID_ARGUMENT"),
        (8, None),
    ]
    assert done.code == 1
    assert "5 of the tasks were not accepted" in done.err
    assert "another operation_key" in done.err


async def test_lines_of_a_pipe_are_submitted_as_they_come(orbit: Shell) -> None:
    async with orbit.open("task", "submit", "text.normalize", "--from", "-") as process:
        assert process.stdin is not None
        assert process.stdout is not None
        async with asyncio.timeout(DEADLINE_S):
            for number in range(3):
                process.stdin.write(f'{{"operation_key": "{number}", "payload": 1}}\n'.encode())
                # The next line is written only after the result of this one.
                assert (await process.stdout.readline()).startswith(
                    f"line={number + 1} operation_key={number} ".encode()
                )
            process.stdin.close()
            assert await process.wait() == 0


async def test_without_an_answer_the_rest_of_the_lines_is_not_read(tmp_path: Path, credentials: dict[str, Any]) -> None:
    # A port that is bound, but does not listen, refuses every connection.
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        nobody = Shell(tmp_path, f"http://127.0.0.1:{closed.getsockname()[1]}", credentials)
        done = await nobody("task", "submit", "h", "--from", "-", stdin='{"operation_key": "a", "payload": 1}\n')

    assert done.code == 1
    assert done.out.startswith("line=1 operation_key=a error=UNAVAILABLE message=")
    assert "run the same command again" in done.err


async def test_all_expired_deliveries_get_new_attempts_at_once(orbit: Shell, api: Api, node: Node) -> None:
    subscription_id = (await api.subscribe()).json()["subscription_id"]
    for _ in range(3):
        await api.cancel((await api.submit()).json()["task"]["task_id"])
    # As after ten failures.
    await rows(
        node,
        "UPDATE deliveries SET state = 'EXPIRED', attempts = attempt_budget WHERE subscription_id = :id LIMIT 2",
        id=subscription_id,
    )

    said = await orbit("sub", "grant-expired", subscription_id, "--attempts", "5")

    assert said.out == "granted=2\n"
    states = (await orbit("sub", "deliveries", subscription_id)).lines()
    assert sorted((one["state"], one["attempt_budget"]) for one in states) == [
        ("PENDING", n) for n in ("10", "15", "15")
    ]

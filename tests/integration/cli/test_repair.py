"""`orbit task list`, `retry`, `resolve` and `cancel` for many tasks, as processes against a real platform."""

import asyncio
import json
import re
import shlex
import signal
from collections import Counter
from contextlib import asynccontextmanager

import pytest

from orbit.cli.bulk import AT_ONCE
from orbit.protocol.worker.attempt import Outcome
from tests.support.platform.nodes import fresh_credentials
from tests.support.platform.reviews import Floor, resolve, retry
from tests.support.platform.rows import rows
from tests.support.processes.shell import Shell
from tests.support.processes.waiting import until
from tests.support.wire.worker_client import report

KEY_ERROR, OTHER_LINE, TIMEOUT = "KeyError at it's/a b.py:14", "KeyError at shop.py:140", "TimeoutError at shop.py:9"
GO_ON = "to go on, run the same command again, which is safe"
RETRY_ALL = ("task", "retry", "--all")
RESOLVE_ALL = ("task", "resolve", "--all", "--outcome", "cancelled", "--evidence", "ticket 1")


@pytest.fixture
async def floor(node, api):
    async with Floor.open(node.base_url, api) as one:
        yield one


async def fail(floor, assignment, cause, outcome=Outcome.UNKNOWN):
    exception, _, line = cause.partition(" at ")
    said = json.dumps({"exception": exception, "line": line}, separators=(",", ":"))
    await floor.worker.finish(report(assignment.attempt, outcome, result=said))
    return assignment.task.task_id


async def failed(floor, *causes, outcome=Outcome.UNKNOWN):
    return [await fail(floor, await floor.running(), cause, outcome) for cause in causes]


async def retries(node, api):
    """Count the retries of each task."""
    found = await rows(node, f"SELECT retry_of FROM tasks WHERE queue_id = '{api.queue_id}' AND retry_of IS NOT NULL")
    return Counter(task_id for (task_id,) in found)


@pytest.fixture
def through(tmp_path, node, api, credentials):
    """Runs `orbit` behind a proxy. `answer` gets each request's line and a function that asks the node."""

    @asynccontextmanager
    async def proxied(answer):
        async def serve(reader, writer):
            line, *lines = (await reader.readuntil(b"\r\n\r\n")).decode().strip().split("\r\n")
            headers = {name.lower(): value for name, value in (one.split(": ", 1) for one in lines)}
            content = await reader.readexactly(int(headers.get("content-length", 0)))

            async def ask():
                got = await api.http.request(*line.split()[:2], headers=headers, content=content)
                return got.status_code, got.json()

            if answered := await answer(line, ask):
                body = json.dumps(answered[1])
                head = f"Content-Type: application/json\r\nContent-Length: {len(body)}\r\nRetry-After: 60"
                writer.write(f"HTTP/1.1 {answered[0]} X\r\n{head}\r\nConnection: close\r\n\r\n{body}".encode())
            writer.close()

        async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
            url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
            yield Shell(tmp_path, url, credentials)

    return proxied


def refusal(status, code):
    return status, {"code": code, "message": "refused", "request_id": "0" * 32}


async def test_a_list_is_narrowed_by_handler_cause_time_and_retry(orbit, floor, api):
    ids = await failed(floor, KEY_ERROR, TIMEOUT, OTHER_LINE)
    await retry(api, ids[0])

    async def listed(*options):
        return [ids.index(one["task_id"]) for one in (await orbit("task", "list", "--json", *options)).objects()]

    assert await listed("--cause", "KeyError", "--handler", "text.normalize") == [0, 2]
    assert await listed("--cause", OTHER_LINE) == [2]
    assert await listed("--handler", "other") == []
    unknown = await orbit("task", "list", "--cause", "KeyError at shop.py:14")
    assert (unknown.code, unknown.out) == (1, "")
    assert await listed("--open") == await listed("--since", (await floor.task(ids[1]))["updated_at"]) == [1, 2]
    assert (await orbit("task", "list")).out.splitlines()[0].endswith(f' cause="{KEY_ERROR}" retried=true')


async def test_a_narrowed_list_continues_after_its_limit(orbit, floor):
    ids = await failed(floor, TIMEOUT, KEY_ERROR, TIMEOUT, KEY_ERROR)
    command = ("task", "list", "--json", "--cause", "KeyError", "--limit", "1")
    first = await orbit(*command)
    second = await orbit(*command, "--after", first.err.split()[-1])
    assert [[one["task_id"] for one in done.objects()] for done in (first, second)] == [[ids[1]], [ids[3]]]


async def test_a_person_sees_the_causes_and_their_repair(orbit, floor, api):
    ids = await failed(floor, TIMEOUT, TIMEOUT)
    await retry(api, ids[0])
    says = (
        f"\nNEEDS_REVIEW text.normalize: {TIMEOUT}: 1 open, 1 retried\n"
        f"  after the repair, run: orbit task retry --all --handler text.normalize --cause '{TIMEOUT}'\n"
    )
    table = await orbit.in_terminal(80, "task", "list", says=says)
    assert [re.split(r"  +", one) for one in table] == [
        ["task_id", "cause", "retried"],
        [ids[0], TIMEOUT, "true"],
        [ids[1], TIMEOUT, "false"],
    ]


async def test_each_suggested_command_retries_the_tasks_that_were_counted(orbit, floor, node, api):
    review = await failed(floor, KEY_ERROR, KEY_ERROR)
    ended = await failed(floor, KEY_ERROR, outcome=Outcome.FAILED)
    groups = (await orbit("task", "list", "--causes", "--json")).objects()
    assert [(one["state"], one["open"]) for one in groups] == [("NEEDS_REVIEW", 2), ("FAILED", 1)]
    for group, expected in zip(groups, (review, review + ended), strict=True):
        assert (await orbit(*shlex.split(group["command"])[1:])).code == 0
        assert await retries(node, api) == Counter(expected)
    assert (await orbit("task", "list", "--causes", "--open")).lines() == []


async def test_a_task_and_its_last_attempt_end_with_the_cause(orbit, floor):
    _, task_id, _ = await failed(floor, KEY_ERROR, TIMEOUT, OTHER_LINE)
    for command in ("show", "history"):
        done = await orbit("task", command, task_id, "--show-result")
        assert done.out.splitlines()[0].endswith(f' cause="{TIMEOUT}"')
    assert TIMEOUT in (await orbit.in_terminal(80, "task", "history", task_id))[1]


async def test_a_command_that_finds_nothing_says_which_states_it_has_left_out(orbit, floor):
    await failed(floor, KEY_ERROR, outcome=Outcome.FAILED)
    assert "add --state FAILED or --state CANCELLED" in (await orbit(*RETRY_ALL, "--cause", "KeyError")).err
    assert "cannot resolve others, such as FAILED" in (await orbit(*RESOLVE_ALL, "--cause", "KeyError")).err


async def test_a_dry_run_counts_and_changes_nothing(orbit, floor, node, api):
    await failed(floor, KEY_ERROR, OTHER_LINE, TIMEOUT)
    done = await orbit(*RETRY_ALL, "--cause", "KeyError", "--dry-run")
    assert done.out == "would_retry=2 skipped=0\n"
    assert done.err.startswith("tasks to retry: 2\n2 of them may already have had their effect")
    assert not await retries(node, api)


async def test_a_retry_that_has_failed_is_only_retried_on_request(orbit, floor, node, api):
    (first,) = await failed(floor, KEY_ERROR)
    await orbit(*RETRY_ALL)
    assignment = await floor.worker.assignment()
    await floor.worker.start(assignment.attempt)
    second = await fail(floor, assignment, KEY_ERROR)

    repeated = await orbit(*RETRY_ALL)
    assert repeated.out == "retried=0 changed_meanwhile=0 skipped=2\n"
    assert "skipped 1: retries that did not succeed; to retry them, add --again" in repeated.err
    assert repeated.err.endswith("nothing to retry: every task that was found is skipped\n")
    await orbit(*RETRY_ALL, "--again")
    assert await retries(node, api) == Counter([first, second])


async def test_of_several_ids_those_that_were_retried_or_cannot_be_are_skipped(orbit, floor, node, api):
    ids = await failed(floor, KEY_ERROR, KEY_ERROR)
    running = (await floor.running()).task.task_id
    await retry(api, ids[0])
    done = await orbit("task", "retry", *ids, ids[1], running)
    assert done.out == "retried=1 changed_meanwhile=0 skipped=2\n"
    assert await retries(node, api) == Counter(ids)


async def test_an_unknown_id_changes_nothing(orbit, floor, node, api):
    done = await orbit("task", "retry", *await failed(floor, KEY_ERROR), "0" * 32)
    assert (done.code, f"nothing was changed, because there is no task {'0' * 32}" in done.err) == (1, True)
    assert not await retries(node, api)


@pytest.mark.long
async def test_changes_by_others_after_the_list_are_counted(through, floor, node, api, tmp_path, credentials):
    ids = await failed(floor, KEY_ERROR, TIMEOUT, KEY_ERROR)
    (folder := tmp_path / "other").mkdir()

    async def overtaken(line, ask):
        answer = await ask()
        if line.startswith("GET") and "/v1/permissions" not in line:
            await resolve(api, ids[0], "SUCCEEDED")
            await Shell(folder, node.base_url, credentials)(*RETRY_ALL, "--cause", TIMEOUT)
        return answer

    async with through(overtaken) as orbit:
        assert (await orbit(*RETRY_ALL)).out == "retried=1 changed_meanwhile=2 skipped=0\n"
    assert await retries(node, api) == Counter(ids[1:])


async def test_a_lost_answer_gives_one_retry(through, floor, node, api):
    ids, statuses = await failed(floor, KEY_ERROR), []

    async def losing(line, ask):
        answer = await ask()
        if "/v1/permissions" not in line:
            statuses.append(answer[0])
        return None if answer[0] == 201 else answer

    async with through(losing) as orbit:
        assert (await orbit(*RETRY_ALL)).code == 0
    assert statuses == [200, 201, 200]
    assert await retries(node, api) == Counter(ids)


async def test_an_outage_stops_the_command(through, floor):
    await failed(floor, *[KEY_ERROR] * 10)
    refused = []

    async def away(line, ask):
        if line.startswith("GET"):
            return await ask()
        refused.append(line)
        return refusal(503, "UNAVAILABLE")

    async with through(away) as orbit:
        done = await orbit(*RETRY_ALL)
    assert (done.code, done.out) == (1, "")
    assert f"stopped after at least 0 of 10 tasks; {GO_ON}\nerror: HTTP 503" in done.err
    assert 0 < len(refused) < 10


@pytest.mark.long
@pytest.mark.parametrize(
    ("answered", "says"),
    [
        (0, "stopped before any task was changed; it is safe to repeat the command"),
        (2, f"stopped after at least 1 of {AT_ONCE + 1} tasks; {GO_ON}"),
    ],
    ids=["while it collects", "while it changes"],
)
async def test_a_signal_is_answered_with_how_far_the_command_has_come(through, floor, answered, says):
    await failed(floor, *[KEY_ERROR] * (AT_ONCE + 1))
    requests, ended = [], asyncio.Event()

    async def hanging(line, ask):
        if "/v1/permissions" in line:
            return await ask()
        requests.append(line)
        if len(requests) <= answered:
            return await ask()
        await ended.wait()
        return None

    async with through(hanging) as orbit, orbit.open(*RETRY_ALL) as process:
        try:
            # The call for the last task only begins when the answer for the first is counted.
            await until(lambda: len(requests) == (AT_ONCE + 2 if answered else 1))
            process.send_signal(signal.SIGINT)
            _, said = await process.communicate()
        finally:
            ended.set()
    assert (process.returncode, said.decode().splitlines()[-2:]) == (130, [says, "error: interrupted"])


async def test_a_weak_credential_is_told_what_it_lacks(tmp_path, node, platform_dsn):
    weak = await fresh_credentials(platform_dsn, task_access=False)
    orbit = Shell(tmp_path, node.base_url, weak)
    await orbit("task", "submit", "text.normalize", "--payload", "1")
    await orbit("task", "cancel", "--all")
    done = await orbit(*RETRY_ALL, "--state", "cancelled")
    assert done.code == 1
    assert "lacks tasks:manage (--task-access)" in done.err


async def test_an_older_node_is_refused_before_anything_is_done(through, floor, node, api):
    async def without_version(_line, ask):
        status, content = await ask()
        content.pop("version", None)
        return status, content

    await failed(floor, KEY_ERROR)
    async with through(without_version) as orbit:
        done = await orbit(*RETRY_ALL)
    assert (done.code, "0.13.0 or older" in done.err) == (1, True), done
    assert not await retries(node, api)


async def test_replaced_tasks_are_only_resolved_on_request(orbit, floor, api):
    ids = await failed(floor, KEY_ERROR, KEY_ERROR)
    await retry(api, ids[0])
    assert (await orbit(*RESOLVE_ALL)).out == "resolved=1 changed_meanwhile=0 skipped=1\n"
    assert [(await floor.task(one))["state"] for one in ids] == ["NEEDS_REVIEW", "CANCELLED"]
    assert [one["evidence"] for one in await floor.audit(ids[1])] == ["ticket 1"]
    assert (await orbit(*RESOLVE_ALL, "--include-retried")).out == "resolved=1 changed_meanwhile=0 skipped=0\n"


async def test_all_tasks_that_have_not_ended_are_cancelled(orbit, floor):
    (review,) = await failed(floor, KEY_ERROR)
    await floor.running()
    await floor.leased()
    await floor.waiting_uncertain()
    await floor.submitted(handler="other")
    (of_other,) = (await orbit("task", "cancel", "--all", "--handler", "other", "--json")).objects()
    assert of_other == {"cancelled": 1, "asked_to_stop": 0, "needs_review": 0, "changed_meanwhile": 0, "skipped": 0}
    rest = await orbit("task", "cancel", "--all")
    assert rest.out == "cancelled=1 asked_to_stop=1 needs_review=1 changed_meanwhile=0 skipped=0\n"
    assert await floor.audit(review) == []


async def test_a_second_retry_is_refused_and_names_the_first(node, api, floor, tmp_path, credentials):
    shell = Shell(tmp_path, node.base_url, credentials)
    (task_id,) = await failed(floor, KEY_ERROR)
    (first,) = (await shell("task", "retry", task_id, "--json")).objects()

    second, resolved, foreseen = await asyncio.gather(
        shell("task", "retry", task_id),
        shell("task", "resolve", task_id, "--outcome", "succeeded", "--evidence", "ticket 1"),
        shell("task", "retry", task_id, "--dry-run"),
    )

    assert (second.code, resolved.code, "would_retry=0" in foreseen.out) == (1, 1, True)
    assert all(first["task_id"] in done.err for done in (second, resolved, foreseen))
    assert await retries(node, api) == {task_id: 1}

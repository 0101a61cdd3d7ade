"""Repeated options, error codes, near misses and names in Chinese, against a real platform."""

import json
import shlex
from collections import Counter

import pytest

from orbit.protocol.worker.attempt import Outcome
from tests.integration.cli.test_repair import RESOLVE_ALL, RETRY_ALL, failed, floor, retries, through  # noqa: F401
from tests.support.platform.rows import rows
from tests.support.receiver.fixtures.process import cancelled_task, subscribe
from tests.support.wire.worker_client import report

# ruff: noqa: F811 - the imported fixtures are arguments

KEY, TIMEOUT, OTHER = "KeyError at shop.py:14", "TimeoutError at shop.py:9", "OSError at shop.py:1"
CHINESE = "支付失败 at 商店/任务.py:7"
ESCAPED = ascii(CHINESE)[1:-1]


async def raised(floor, **said):
    """A task that needs review with the code HANDLER_RAISED."""
    assignment = await floor.running()
    result = json.dumps(said, separators=(",", ":"), ensure_ascii=False)
    await floor.worker.finish(report(assignment.attempt, Outcome.UNKNOWN, error_code="HANDLER_RAISED", result=result))
    return assignment.task.task_id


async def listed(orbit, *options):
    return [one["task_id"] for one in (await orbit("task", "list", "--json", *options)).objects()]


async def test_repeated_causes_and_states_are_all_retried(orbit, floor, node, api):
    review = await failed(floor, KEY, TIMEOUT, OTHER)
    ended = await failed(floor, KEY, OTHER, outcome=Outcome.FAILED)
    await orbit(*RETRY_ALL, *shlex.split("--cause KeyError --cause TimeoutError --state failed --state needs_review"))
    assert await retries(node, api) == Counter([*review[:2], ended[0]])


async def test_repeated_causes_are_all_resolved(orbit, floor):
    ids = await failed(floor, KEY, TIMEOUT, OTHER)
    await orbit(*RESOLVE_ALL, "--cause", "KeyError", "--cause", "TimeoutError")
    assert [(await floor.task(one))["state"] for one in ids] == ["CANCELLED", "CANCELLED", "NEEDS_REVIEW"]


async def test_repeated_handlers_are_all_cancelled(orbit, floor):
    ids = [await floor.submitted(handler=name) for name in "abc"]
    await orbit("task", "cancel", "--all", "--handler", "a", "--handler", "b")
    assert [(await floor.task(one))["state"] for one in ids] == ["CANCELLED", "CANCELLED", "WAITING"]


@pytest.mark.parametrize("narrowed", [(), ("--cause", "KeyError")], ids=["whole", "narrowed"])
async def test_a_list_of_several_states_continues_after_its_limit(orbit, floor, narrowed):
    ids = [*await failed(floor, KEY, outcome=Outcome.FAILED), *await failed(floor, KEY, KEY)]
    states = shlex.split("--state needs_review --state failed --state cancelled --state FAILED")
    command = ("task", "list", "--json", "--limit", "2", *states, *narrowed)
    first = await orbit(*command)
    second = await orbit(*command, "--after", first.err.split()[-1])
    assert [[one["task_id"] for one in done.objects()] for done in (first, second)] == [ids[:2], ids[2:]]
    assert second.err == ""


async def test_repeated_keys_are_all_listed(orbit, api):
    ids = [(await api.submit(key)).json()["task"]["task_id"] for key in "abc"]
    assert await listed(orbit, "--key", "a", "--key", "b", "--key", "a") == ids[:2]


async def test_deliveries_in_repeated_states_are_all_listed(orbit, node, api):
    subscription_id = await subscribe(api)
    for _ in range(2):
        await cancelled_task(api)
    await rows(node, f"UPDATE deliveries SET state = 'EXPIRED' WHERE subscription_id = '{subscription_id}' LIMIT 1")
    done = await orbit("sub", "deliveries", subscription_id, "--json", "--state", "expired", "--state", "pending")
    assert [one["state"] for one in done.objects()] == ["PENDING", "EXPIRED"]


async def test_an_error_code_selects_its_tasks_and_their_groups(orbit, floor):
    await failed(floor, TIMEOUT)
    task_id = await raised(floor, exception="KeyError", line="shop.py:14")
    assert await listed(orbit, "--cause", "HANDLER_RAISED") == [task_id]
    (line,) = (await orbit("task", "list", "--causes", "--cause", "HANDLER_RAISED")).out.splitlines()
    assert line.endswith(f'--cause \'{KEY}\'" error_codes=["HANDLER_RAISED"]')


@pytest.mark.parametrize("said", [{}, {"exception": "KeyError"}], ids=["a code", "a class"])
async def test_the_command_for_a_cause_without_a_line_retries_only_its_group(orbit, floor, node, api, said):
    await raised(floor, exception="KeyError", line="shop.py:14")
    bare = await raised(floor, **said)
    (group,) = (one for one in (await orbit("task", "list", "--causes", "--json")).objects() if one["cause"] != KEY)
    await orbit(*shlex.split(group["command"])[1:])
    assert await retries(node, api) == Counter([bare])


@pytest.mark.parametrize("command", [RETRY_ALL, ("task", "list"), ("task", "list", "--causes")], ids=" ".join)
async def test_a_near_miss_changes_nothing_and_is_not_sent_to_other_states(orbit, floor, node, api, command):
    await failed(floor, KEY)
    done = await orbit(*command, "--cause", "keyerror")
    assert (done.code, "--cause KeyError\n" in done.err) == (1, True)
    assert "--state" not in done.err
    assert not await retries(node, api)


@pytest.mark.parametrize("command", [RETRY_ALL, ("task", "list"), ("task", "list", "--causes")], ids=" ".join)
async def test_a_cause_is_unknown_if_there_are_no_tasks(orbit, command):
    done = await orbit(*command, "--cause", "KeyError")
    assert (done.code, "KeyError" in done.err) == (1, True)


async def test_an_unknown_cause_does_not_hold_up_a_known_one(orbit, floor, node, api):
    ids = await failed(floor, KEY)
    assert (await orbit(*RETRY_ALL, "--cause", "KeyError", "--cause", "TimeoutError")).code == 1
    assert await retries(node, api) == Counter(ids)
    assert (await orbit(*RETRY_ALL, "--cause", "KeyError")).code == 0


async def test_a_list_that_ends_at_its_limit_blames_no_value(orbit, floor):
    await failed(floor, KEY, KEY)
    done = await orbit("task", "list", "--limit", "1", "--cause", "KeyError", "--cause", "TimeoutError")
    assert (done.code, "TimeoutError" in done.err) == (0, False)


async def test_reports_with_and_without_escapes_have_one_readable_cause(orbit, floor):
    ids = [
        await raised(floor, **dict(zip(("exception", "line"), cause.split(" at "), strict=True)))
        for cause in (ESCAPED, CHINESE)
    ]
    assert await listed(orbit, "--cause", "支付失败") == await listed(orbit, "--cause", ESCAPED) == ids
    (group,) = (await orbit("task", "list", "--causes", "--json")).objects()
    assert (group["cause"], group["open"]) == (CHINESE, 2)
    assert CHINESE in (await orbit("task", "show", ids[0])).out

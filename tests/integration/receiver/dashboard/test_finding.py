"""Tasks are selected, found and logged by the names and ids that their application has for them."""

import json
import os
from uuid import uuid4

import pytest
from celery import chord

from receiver.cli.commands.status import collect_status
from tests.support.processes.forked import python
from tests.support.processes.waiting import eventually
from tests.support.receiver.apps.failing_result_jobs import APP, knock
from tests.support.receiver.celery_apps.failing_jobs import celery, charge, echo, mail, send_order
from tests.support.receiver.fixtures.dashboard import desk  # noqa: F401 - a fixture

# ruff: noqa: F811 - the fixture

pytestmark = pytest.mark.medium


async def orbit(desk, command):
    process = await python("cmd/orbit", *command.split(), "--json", env={"PATH": os.environ["PATH"], **desk.variables})
    out, err = await process.communicate()
    assert process.returncode == 0, err
    return [json.loads(line) for line in out.splitlines()]


async def test_selecting_options_add_up_and_a_misspelt_value_is_named(desk, ran):
    async def listed(options):
        answer = await ran.one("tasks", "--json", *options.split(), variables=desk.variables)
        assert answer.code == 0
        return sorted(task["id"] for task in answer.objects), answer.said

    await desk.send(a=charge.s(1), b=charge.s(2).set(queue="mail"), c=mail.s("ann"), d=celery.signature("odd,name"))
    async with desk.working():
        await desk.until(a="failed", b="failed", c="succeeded")
    assert await listed("--queue celery,mail --queue mail") == (["a", "b"], [])
    states = "--state succeeded --state waiting"
    assert await listed(f"{states} --name shop.mail,shop.echo --name odd,name") == (["c", "d"], [])
    ids, (of_name, of_queue) = await listed("--name shop.chrage --name shop.charge --queue mial,celery")
    assert ids == ["a"]
    assert all(word in of_name for word in ("shop.chrage", "shop.charge"))
    assert all(word in of_queue for word in ("mial", "mail"))


async def test_a_command_that_changes_results_says_which_causes_it_has_left_out(desk, ran):
    command = "quarantine redeliver --cause first"
    unmatched, repeated = await ran(command, f"{command} --cause second", variables=desk.variables)
    assert (unmatched.code, unmatched.out, "--cause first" in unmatched.said[-1]) == (1, "", True)
    assert (repeated.code, "once" in repeated.said[-1]) == (2, True)


async def test_an_id_without_hyphens_is_found_wherever_its_task_is(desk, ran):
    first, never_sent, callback = uuid4(), uuid4(), uuid4()
    await desk.send(
        charge.s(1).set(task_id=str(first)) | echo.s().set(task_id=str(never_sent)),
        chord([echo.s(1).set(countdown=3600)], echo.s().set(task_id=str(callback))),
    )
    for wanted in (first, callback):
        assert (await desk.task(wanted.hex.upper())).id == str(wanted)
    async with desk.working():
        await desk.until(**{first.hex: "failed"})
        await eventually(lambda: desk.open(f"task?id={never_sent.hex}"), lambda page: str(first) in page.text)
    (shown,) = await orbit(desk, f"task show {first.hex}")
    stored = await ran.one("show", "task", first.hex, "--json", variables=desk.variables)
    assert (shown["labels"]["id"], stored.objects[0]["task_id"]) == (str(first), shown["task_id"])


async def test_lists_and_the_log_have_the_applications_name_of_a_task(desk):
    await desk.send(own=send_order.s(1), plain=charge.s(3))
    await desk.send(carried=echo.s(1).set(queue="mail"))
    async with desk.working() as worker:
        await desk.until(own="failed", plain="failed")
        await desk.send(moved=send_order.s(2).set(queue="mail"))  # last, because the newest task names a cause
        await desk.until(moved="failed")
        (line,) = await worker.logged(lambda line: (line["message"], line.get("id")) == ("event applied", "carried"))
    assert line["task_name"] == "shop.echo"
    names = {task["labels"]["id"]: task.get("name") for task in await orbit(desk, "task list --state failed")}
    assert names == {"own": "订单.发送", "moved": "订单.发送", "plain": None}
    assert "订单.发送" in [group.get("name") for group in await orbit(desk, "task list --causes")]


async def test_an_applications_own_key_missing_gets_no_advice_about_encryption(desk):
    await desk.send(door=knock.s("front"))
    async with desk.working(app=APP):
        found = await eventually(lambda: collect_status(desk.settings, None), lambda found: found["failing_by_cause"])
        for text in (str(found["problems"]), (await desk.open("./")).text):
            assert ("KeyMissing" in text, "RECEIVER_ENCRYPTION_KEYS" in text) == (True, False)

"""Options as people type them, and what --wait says while nothing happens."""

from __future__ import annotations

import asyncio

import pytest

from orbit.cli import submit
from orbit.sdk import OrbitClient
from orbit.terminal.printer import Printer
from tests.support.platform.clients import saved
from tests.support.platform.reviews import Floor
from tests.support.processes.shell import DEADLINE_S, Shell


@pytest.fixture
async def client(node, credentials, tmp_path):
    async with OrbitClient(node.base_url, saved(tmp_path / "own.json", credentials)) as one:
        yield one


async def test_a_schedule_is_stored_in_one_spelling(orbit):
    command = ("schedule", "create", "n", "h", "--cron", "0 9 ? * FRI-SUN", "--zone", "europe/berlin", "--json")
    first, again = await orbit(*command), await orbit(*command)
    assert [(one["cron"], one["zone"]) for one in first.objects()] == [("0 9 * * FRI-SAT,SUN", "Europe/Berlin")]
    assert (again, first.err) == (first, "")


async def test_a_misleading_zone_keeps_its_meaning_and_gets_a_warning(orbit, client, caplog):
    done = await orbit("schedule", "create", "n", "h", "--cron", "@DAILY", "--zone", "Etc/GMT+8", "--json")
    assert done.objects()[0]["next_at"].endswith("T08:00:00Z")
    assert "UTC-8" in done.err
    assert (await client.schedule("n", "h", 1, cron="@daily", zone="EST")).next_at.endswith("T05:00:00Z")
    assert "America/New_York" in caplog.text


async def test_an_offset_gets_the_zone_that_works(orbit):
    done = await orbit("schedule", "create", "n", "h", "--cron", "@daily", "--zone", "UTC+8")
    assert done.code == 2
    assert "--zone" in done.err
    assert "Etc/GMT-8" in done.err


async def test_a_label_can_have_the_spaces_and_joiners_of_any_language(orbit):
    labels = {"shop": "北京\u3000店", "price": "5\xa0€", "who": "👩\u200d💻"}
    options = (f"--label={name}={value}" for name, value in labels.items())
    (task,) = (await orbit("task", "submit", "h", "--payload", "1", *options, "--json")).objects()
    assert task["labels"] == labels


@pytest.mark.long
async def test_wait_names_the_handler_that_no_worker_takes_and_goes_on(orbit: Shell, client):
    async with (
        orbit.open("task", "submit", "text.normalise", "--payload", "1", "--key", "k", "--wait") as process,
        asyncio.timeout(DEADLINE_S),
    ):
        assert b"submitted" in await process.stderr.readline()
        assert b"text.normalise" in await process.stderr.readline()
        await client.cancel_task((await client.find_tasks("k")).tasks[0].task_id)
        out, _ = await process.communicate()
    assert b"state=CANCELLED" in out


async def test_wait_names_a_pause_and_blames_no_worker_that_has_the_task(client, node, api, monkeypatch, capsys):
    monkeypatch.setattr(submit, "UNTAKEN_S", 0)
    async with Floor.open(node.base_url, api) as floor:
        taken = await client.get_task((await floor.leased()).task.task_id)
        await submit.explain_wait(client, taken)
        assert capsys.readouterr().err == ""
    await client.pause_queue(taken.queue_id)
    await submit.explain_wait(client, await (await client.submit("h", 1)).read())
    assert "orbit queue resume" in capsys.readouterr().err


async def test_wait_says_nothing_of_workers_before_a_delayed_task_can_start(client, monkeypatch, capsys):
    monkeypatch.setattr(submit, "UNTAKEN_S", 0)
    task = await (await client.submit("h", 1, delay_s=3_600)).read()
    waiting = asyncio.create_task(submit.print_submitted(client, task, Printer(True), waiting=True))
    # Without its delay, the first task would be explained before this one.
    await submit.explain_wait(client, await (await client.submit("other", 1)).read())
    await client.cancel_task(task.task_id)
    with pytest.raises(Exception, match="CANCELLED"):
        await waiting
    assert capsys.readouterr().err.count("no worker has taken") == 1

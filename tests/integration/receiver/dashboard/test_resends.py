"""What a resend does after `receiver prune --messages --key`."""

import subprocess
import sys
from asyncio import to_thread
from functools import partial

import pytest

from receiver.core.records.outbox.states import RowState
from tests.integration.receiver.dashboard.test_arrivals import deliver, search
from tests.support.database.admin import sql
from tests.support.processes.waiting import eventually
from tests.support.receiver.apps.receipt_jobs import book, load, working
from tests.support.receiver.fixtures.dashboard import desk  # noqa: F401 - a fixture
from tests.support.receiver.fixtures.process import ROOT

# ruff: noqa: F811 - the fixture

RETRY_ALL = "change?do=retry&all=on&state=failed"
ALL_FAILED = ("--all", "--state", "failed")


async def prune(desk, ran, key):
    (answer,) = await ran(f"prune --messages --source bank --key {key}", variables=desk.variables)
    assert (answer.code, answer.out) == (0, "removed_messages=1\n")


@pytest.mark.long
async def test_a_celery_task_runs_again_with_the_same_id(desk, ran):
    events = {"good": load.s("good"), "bad": load.s("bad", then="fail")}
    for key, signature in events.items():
        await deliver(desk, "bank", key, signature)
    async with working(desk):
        await desk.until(**{"bank:good": "succeeded", "bank:bad": "failed"})
    desk.broken.unlink()
    for key, signature in events.items():
        await prune(desk, ran, key)
        assert await deliver(desk, "bank", key, signature)
        for text in (key, f"bank:{key}"):
            assert 'class="state waiting"' in (await search(desk, text)).html
    async with working(desk):
        for key in events:
            await eventually(partial(search, desk, key), lambda page: 'class="state succeeded"' in page.html)
    assert await desk.notes() == ["bad", "bad", "good", "good"]


@pytest.mark.long
async def test_a_removed_task_runs_again(desk, ran):
    desk.variables["RECEIVER_RETENTION"] = "1s"
    await deliver(desk, "bank", "old", load.s("old", then="fail"))
    async with working(desk, "tests.support.receiver.apps.kept_briefly:receipt_jobs"):
        await eventually(desk.notes, bool)
        await eventually(partial(search, desk, "old"), lambda page: "--key old" in page.text, within_s=90)
    del desk.variables["RECEIVER_RETENTION"]
    desk.broken.unlink()
    await prune(desk, ran, "old")
    assert await deliver(desk, "bank", "old", load.s("old", then="fail"))
    async with working(desk):
        await eventually(partial(search, desk, "old"), lambda page: 'class="state succeeded"' in page.html)
    assert await desk.notes() == ["old", "old"]


@pytest.mark.long
async def test_a_kept_app_task_is_not_sent_again(desk, ran):
    async def states():
        return await sql(desk.dsn, "SELECT state FROM receiver_outbox")

    await deliver(desk, "bank", "app")
    await desk.commit(book.statement("app", key="bank:app"))
    async with working(desk):
        await desk.until(**{"bank:app": "succeeded"})
        await eventually(states, lambda rows: rows == [(RowState.SUBMITTED,)])
    await prune(desk, ran, "app")
    assert await deliver(desk, "bank", "app")
    await desk.commit(book.statement("app", key="bank:app"))
    assert await states() == [(RowState.SUBMITTED,)]
    assert 'class="state succeeded"' in (await search(desk, "app")).html


async def fail_events(desk, *keys):
    for key in keys:
        await deliver(desk, "bank", key, load.s(key, then="fail"))
    async with working(desk):
        await desk.until(**{f"bank:{key}": "failed" for key in keys})
    return [await desk.task(f"bank:{key}") for key in keys]


async def test_a_resent_task_is_only_retried_by_itself(desk, ran):
    resent, other = await fail_events(desk, "resent", "other")
    await prune(desk, ran, "resent")
    await deliver(desk, "bank", "resent", load.s("resent"))
    for href in (RETRY_ALL, f"change?do=retry&{resent.ref}=on&{other.ref}=on"):
        question = await desk.open(href)
        assert "Retry 1 task?" in question.text
        assert "Left out: 1 task whose message came again" in question.text
    await desk.press(RETRY_ALL)
    assert await desk.listed(state="failed") == ["bank:resent"]
    question = await desk.open(f"change?do=retry&{resent.ref}=on")
    assert "once does not cover that" in question.text
    assert "are not repeated" not in question.text
    assert "1 task was retried" in (await desk.open(question.action, question.form)).text


@pytest.mark.long
async def test_a_reused_id_is_no_resend(desk):
    await fail_events(desk, "reused")
    await desk.send(**{"bank:reused": load.s("again")})
    assert "1 task was retried" in (await desk.press(RETRY_ALL)).text


@pytest.mark.long
async def test_an_arrival_before_the_failure_needs_a_second_task(desk):
    (task,) = await fail_events(desk, "own")
    await sql(desk.dsn, "UPDATE receiver_messages SET received_at = %s", task.status.at.replace(tzinfo=None))
    assert "came again" not in (await desk.open(RETRY_ALL)).text
    await desk.send(**{"bank:own": load.s("again")})
    assert "came again" in (await desk.open(RETRY_ALL)).text


@pytest.mark.long
async def test_an_unchecked_retry_needs_a_warning(desk):
    await fail_events(desk, "unknown")
    question = await desk.open(RETRY_ALL)
    await sql(desk.dsn, "ALTER TABLE receiver_messages RENAME COLUMN message_key TO other")
    assert "The retry has stopped" in (await desk.open(question.action, question.form)).text
    assert "could not be searched" in (await desk.open(RETRY_ALL)).text
    assert "1 task was retried" in (await desk.press(RETRY_ALL)).text


async def retry(variables, *arguments, code=0):
    command = [sys.executable, ROOT / "cmd/orbit", "task", "retry", *arguments]
    done = await to_thread(subprocess.run, command, env=variables, capture_output=True, text=True)
    assert done.returncode == code, done.stderr
    return done


@pytest.mark.long
async def test_the_command_skips_a_resent_task(desk, ran):
    resent, _ = await fail_events(desk, "resent", "reused")
    await prune(desk, ran, "resent")
    await deliver(desk, "bank", "resent", load.s("resent"))
    await desk.send(**{"bank:reused": load.s("again")})
    done = await retry(desk.variables, *ALL_FAILED)
    assert done.stdout == "retried=1 changed_meanwhile=0 skipped=1\n"
    assert resent.facts.run.task.task_id in done.stderr
    assert "--again" in (await retry(desk.variables, resent.facts.run.task.task_id, code=1)).stderr
    assert await desk.listed(state="failed") == ["bank:resent"]


@pytest.mark.long
@pytest.mark.parametrize("database", ["readable", "unknown", "broken"])
async def test_the_command_only_retries_a_resent_task_by_itself(desk, ran, database):
    resent, other = (task.facts.run.task.task_id for task in await fail_events(desk, "resent", "other"))
    await prune(desk, ran, "resent")
    await deliver(desk, "bank", "resent", load.s("resent"))
    async with working(desk):
        await desk.until(**{"bank:resent": "succeeded"})
    if database == "unknown":
        del desk.variables["ORBIT_RECEIVER_DSN"]
    if database == "broken":
        await sql(desk.dsn, "ALTER TABLE receiver_messages RENAME COLUMN message_key TO other")
    for targets in (ALL_FAILED, (resent, other)):
        done = await retry(desk.variables, *targets, "--dry-run")
        assert done.stdout == "would_retry=1 skipped=1\n"
        assert ("may be included" in done.stderr) is (database != "readable")
    assert "--again" in (await retry(desk.variables, resent, code=1)).stderr
    assert (await retry(desk.variables, resent, "--again", "--dry-run")).stdout.startswith("would_retry=1")
    await retry(desk.variables, resent, "--again")
    assert await desk.listed(state="failed") == ["bank:other"]

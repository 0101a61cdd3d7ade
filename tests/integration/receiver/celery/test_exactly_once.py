"""An `exactly_once` task under `receiver work`: steps that are published twice, Celery's retries, and the ways out."""

import importlib
import json
import sys
from asyncio import to_thread
from contextlib import asynccontextmanager
from itertools import pairwise

import pytest
from celery import chain, chord

from receiver.testing import run_tasks
from tests.support.checkout import ROOT
from tests.support.database import admin
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.commands import ran
from tests.support.receiver.fixtures.process import ReceiverProcess, message, receiver_variables

MODULE = "tests.support.receiver.celery_apps.exactly_once_jobs"
WITHOUT_CELERY = f"""
import runpy, sys
sys.modules["celery"] = None
runpy.run_path("{ROOT}/cmd/receiver", run_name="__main__")
"""


@pytest.fixture
def jobs(tmp_path, shop, monkeypatch):
    """The app, made anew for this test's folder."""
    monkeypatch.setenv("CELERY_ONCE", str(tmp_path))
    monkeypatch.setenv("ORBIT_RECEIVER_DSN", shop.dsn)
    module = importlib.import_module(MODULE)
    yield module
    module.signals.task_postrun.disconnect(module.die_after_publishing)
    module.app.conf.broker_transport = None  # so that no later message is taken for this app's
    del sys.modules[MODULE]


@pytest.fixture
def variables(tmp_path, node, credentials, receiver):
    made = receiver_variables(tmp_path, url=node.base_url, credentials=credentials, dsn=receiver.dsns.run)
    return made | {"RECEIVER_HANDLER": f"{MODULE}:app", "CELERY_ONCE": str(tmp_path)}


@asynccontextmanager
async def working(variables, *options):
    async with ReceiverProcess("work", *options, variables=variables) as process:
        await process.logged(message("working"))
        yield process


def journal(jobs, word):
    path = jobs.FOLDER / "journal"
    lines = path.read_text().splitlines() if path.exists() else []
    return [line.removeprefix(word).strip() for line in lines if line.startswith(word)]


async def said(shop):
    return [one for _, one in await shop.notes()]


async def ready(*results):
    await eventually(lambda: to_thread(lambda: all(one.ready() for one in results)), bool, within_s=60)


async def at_rest(shop):
    """Wait until each task of the outbox has a stored result."""
    query = "SELECT (SELECT COUNT(*) FROM receiver_outbox) - (SELECT COUNT(*) FROM receiver_task_views) AS waiting"
    await eventually(lambda: shop.sql(query), lambda rows: rows[0]["waiting"] == 0, within_s=60)


async def quarantined(variables):
    (listed,) = await ran("quarantine list --json", variables=variables)
    return [json.loads(line) for line in listed.out.splitlines()]


@pytest.mark.long
async def test_a_step_that_is_published_again_is_one_task_but_an_id_can_be_used_again(jobs, variables, shop):
    step, record = jobs.step.s, jobs.record.s

    def send():
        chain(step("dies-chain"), record())()
        chain(step("dies-retry", retry=True), record())()
        chain(step("dies-chord"), chord([record("member"), record("member too")], record()))()
        step("dies-link").apply_async(link=[record(), chain(record("first"), record("second"))])
        for _ in range(2):
            chain(step("again").set(task_id="one"), record().set(task_id="two"))()

    await to_thread(send)
    async with working(variables):
        await at_rest(shop)
    assert sorted(journal(jobs, "died")) == ["dies-chain", "dies-chord", "dies-link", "dies-retry"]
    assert await said(shop) == [
        "first dies-link",
        "member dies-chord",
        "member too dies-chord",
        "record ['dies-chord', 'dies-chord']",
        "record again",
        "record again",
        "record dies-chain",
        "record dies-link",
        "record dies-retry",
        "second dies-link",
    ]


@pytest.mark.long
async def test_a_body_follows_celerys_count_and_countdown_and_then_fails_for_celery(jobs, variables, shop):
    def send(*arguments):
        return to_thread(jobs.flaky.apply_async, arguments, link_error=jobs.errback.s())

    async with working(variables):
        patient = await send("patient", 2, 2, 1.5)
        await eventually(lambda: to_thread(journal, jobs, "on_retry patient"), bool)
        assert (await ran("status", variables=variables))[0].code == 0, "a retry is no alarm"
        many, spent, expected = await send("many", 12, 20), await send("spent", 9, 2), await send("expected", 0, 2)
        await ready(patient, many, spent, expected)
        await eventually(lambda: ran("status", variables=variables), lambda ended: ended[0].code == 0)
        await eventually(lambda: to_thread(journal, jobs, "on_failure"), lambda lines: len(lines) == 2)

    assert [one.state for one in (patient, many, spent, expected)] == ["SUCCESS", "SUCCESS", "FAILURE", "FAILURE"]
    assert (repr(spent.result), "in flaky" in spent.traceback) == ("OSError('spent')", True)
    assert await said(shop) == ["many after 12", "patient after 2"]
    # A last try that has shared its transaction with another one is confirmed alone.
    assert {line.split()[0] for line in journal(jobs, "try spent")} == {"0", "1", "2"}
    patient_tries = journal(jobs, "try patient")
    last_times = dict(map(str.split, patient_tries)).values()
    assert all(float(later) - float(earlier) >= 1.5 for earlier, later in pairwise(last_times))
    assert sorted(journal(jobs, "errback")) == ["['expected'] EOFError('expected')", "['spent'] OSError('spent')"]

    # A task that has given up stays so, even if the restore has removed the note of it.
    tries = journal(jobs, "try spent")
    for table in ("receiver_inbox", "receiver_task_views", "receiver_outbox", "receiver_quarantine", "notes"):
        await shop.sql(f"DELETE FROM {table}")
    await ran("replay --missing", variables=variables)
    assert len(journal(jobs, "try patient")) > len(patient_tries), "the replay has not run"
    assert journal(jobs, "try spent") == tries


@pytest.mark.long
async def test_a_process_without_celery_refuses_to_discard_a_body(jobs, variables, tmp_path):
    (tmp_path / "without_celery.py").write_text(WITHOUT_CELERY)
    elsewhere = variables | {"PYTHONPATH": f"{ROOT}:{tmp_path}"}
    del elsewhere["RECEIVER_HANDLER"]
    defect = await to_thread(jobs.flaky.delay, "defect", 0, 2)
    async with working(variables):
        (entry,) = await eventually(lambda: quarantined(variables))
        command = ("quarantine", "discard", entry["delivery_id"])
        async with ReceiverProcess(*command, variables=elsewhere, module="without_celery") as process:
            assert (await process.ended())[0] != 0
        assert "Celery is installed" in " ".join(process.noise)
        await ran(" ".join(command), variables=variables)
        await ready(defect)
    assert type(defect.result).__name__ == "Discarded"


@pytest.mark.long
async def test_other_exceptions_wait_for_a_person_whose_discard_reaches_celery(jobs, variables, shop):
    defect = await to_thread(jobs.flaky.apply_async, ("defect", 0, 2), link_error=jobs.errback.s())
    await to_thread(jobs.flaky.delay, "changing", 0, 2)
    async with working(variables):
        entries = await eventually(lambda: quarantined(variables), lambda found: len(found) == 2)
        refused, failed = sorted(entries, key=lambda one: one["detail"])
        assert ("other arguments" in refused["detail"], defect.state) == (True, "PENDING")
        for _ in range(2):
            await ran(f"quarantine discard {failed['delivery_id']}", variables=variables)
        await ready(defect)
        await eventually(lambda: to_thread(journal, jobs, "on_failure"), bool)
    assert (defect.state, type(defect.result).__name__, await said(shop)) == ("FAILURE", "Discarded", [])
    assert len(journal(jobs, "errback")) == 1
    assert len(await shop.sql("SELECT 1 FROM receiver_outbox WHERE handler = 'celery.announce'")) == 1


@pytest.mark.long
async def test_a_worker_finishes_a_discard_that_a_dead_one_has_begun(jobs, variables, shop, platform_dsn):
    await to_thread(jobs.flaky.delay, "defect", 0, 2)
    async with working(variables) as worker:
        (entry,) = await eventually(lambda: quarantined(variables), bool)
        await shop.sql("UPDATE receiver_quarantine SET discarded_at = UTC_TIMESTAMP(6)")
        await worker.logged(message("discarded event not stored"))
        query = "SELECT 1 FROM deliveries WHERE delivery_id = %s AND state = 'DISCARDED'"
        await eventually(lambda: admin.sql(platform_dsn, query, entry["delivery_id"]), bool, within_s=20)


@pytest.mark.long
async def test_a_body_that_cannot_commit_is_resubmitted_once_it_has_lost_the_option(jobs, variables, shop):
    result = await to_thread(chain(jobs.slow.s("report"), jobs.record.s()))
    async with working(variables):
        (entry,) = await eventually(lambda: quarantined(variables), bool)
    assert "quarantine resubmit" in " ".join((await ran("status", variables=variables))[0].said)
    command = f"quarantine resubmit {entry['delivery_id']}"
    assert (await ran(command, variables=variables))[0].code == 1

    variables |= {"CELERY_ONCE_ORDINARY": "1"}
    for again in ("quarantine resubmit --all", command):
        (ended,) = await ran(again, variables=variables)
        assert ended.code == 0, ended
    async with working(variables):
        await ready(result)
        await at_rest(shop)
        await eventually(lambda: ran("status", variables=variables), lambda ended: ended[0].code == 0)
    assert (journal(jobs, "ordinary"), await said(shop)) == (["report"], ["record report"])


@pytest.mark.long
async def test_bodies_keep_to_the_concurrency_and_the_start_names_a_limit_that_cannot_hold(jobs, variables, shop):
    for number in range(8):
        await to_thread(jobs.alone.delay, number)
    async with working(variables, "--concurrency", "1") as process:
        await at_rest(shop)
    lines = journal(jobs, "")
    assert "begin" not in lines[1::2], lines
    assert any("once.record" in line.get("setting", "") for line in process.log)


async def test_a_test_sees_the_first_exception_or_follows_the_count(jobs, shop):
    await to_thread(jobs.auto.delay)
    with pytest.raises(KeyError):
        await run_tasks(jobs.app, dsn=shop.dsn)
    result = await to_thread(jobs.auto.apply_async, link_error=jobs.errback.s())
    await run_tasks(jobs.app, dsn=shop.dsn, raise_errors=False)
    assert journal(jobs, "try auto") == ["0", "0", "1", "2"]
    assert (result.state, journal(jobs, "errback"), await said(shop)) == ("FAILURE", ["[] KeyError('auto')"], [])


async def test_a_body_that_rejects_itself_is_rolled_back_and_runs_again_without_on_retry(jobs, shop):
    result = await to_thread(jobs.rejecting.delay, "order")
    await run_tasks(jobs.app, dsn=shop.dsn, raise_errors=False)
    assert (journal(jobs, "rejected"), journal(jobs, "on_retry")) == (["order"], [])
    assert (result.state, await said(shop)) == ("SUCCESS", ["order"])


async def test_each_chunk_is_one_body(jobs, shop):
    result = await to_thread(jobs.record.chunks([(1,), (2,), (3,)], 2).apply_async)
    await to_thread(jobs.record.map([4]).delay)
    await run_tasks(jobs.app, dsn=shop.dsn)
    assert await said(shop) == ["record 1", "record 2", "record 3", "record 4"]
    assert [one.result for one in result.results] == [[1, 2], [3]]


async def test_a_body_that_fails_on_half_restored_tables_does_not_give_up(jobs, variables, shop):
    async with working(variables) as worker:
        await to_thread(jobs.looking.delay)
        await eventually(lambda: to_thread(journal, jobs, "looking"), bool)
        await shop.sql("UPDATE 0_receiver_fence SET raised_at = '2020-01-01' WHERE consumer_name <> ''")
        (jobs.FOLDER / "loading").touch()
        await worker.logged(message("failure of a task not recorded"))
        (replayed,) = await ran("replay --missing", variables=variables)
        assert replayed.code == 0, replayed
        await eventually(lambda: said(shop), lambda found: found == ["found"], within_s=60)
    assert journal(jobs, "on_failure") == []

"""A Celery task with `exactly_once`, without Django: kills, time limits, and Celery's own ways to end a task."""

import importlib
import signal
import sys
from asyncio import to_thread
from contextlib import asynccontextmanager
from itertools import pairwise

import pytest
from celery import chain, chord

from receiver.testing import run_tasks
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.commands import ran
from tests.support.receiver.fixtures.process import ReceiverProcess, message, receiver_variables

long = pytest.mark.long

MODULE = "tests.support.receiver.celery_apps.exactly_once_jobs"
BACKENDS = pytest.mark.parametrize(
    "backend", [pytest.param("receiver.celery:Backend", id="our backend"), pytest.param("", id="files", marks=long)]
)


@pytest.fixture
def backend():
    """Without a name, the app keeps its results in files."""
    return ""


@pytest.fixture
def jobs(tmp_path, shop, monkeypatch, backend):
    """The app, made anew for this test's folder."""
    monkeypatch.setenv("CELERY_ONCE", str(tmp_path))
    monkeypatch.setenv("CELERY_ONCE_BACKEND", backend)
    monkeypatch.setenv("ORBIT_RECEIVER_DSN", shop.dsn)
    module = importlib.import_module(MODULE)
    yield module
    module.signals.task_postrun.disconnect(module.die_after_publishing)
    module.app.conf.broker_transport = None  # so that no later message is taken for this app's
    del sys.modules[MODULE]


@pytest.fixture
def variables(tmp_path, node, credentials, receiver, backend):
    made = receiver_variables(tmp_path, url=node.base_url, credentials=credentials, dsn=receiver.dsns.run)
    return made | {"RECEIVER_HANDLER": f"{MODULE}:app", "CELERY_ONCE": str(tmp_path), "CELERY_ONCE_BACKEND": backend}


@asynccontextmanager
async def working(variables, *options):
    async with ReceiverProcess("work", *options, variables=variables) as process:
        await process.logged(message("working"))
        yield process


async def stop(worker):
    """Let it acknowledge its results, because a replay leaves the others to the next worker."""
    worker.send(signal.SIGTERM)
    assert (await worker.ended())[0] == 0


def journal(jobs, word):
    path = jobs.FOLDER / "journal"
    lines = path.read_text().splitlines() if path.exists() else []
    return [line.removeprefix(word).strip() for line in lines if line.startswith(word)]


async def said(shop):
    return [one for _, one in await shop.notes()]


async def run(jobs, shop):
    """Run all tasks without a worker, and return their states in Orbit."""
    events = []
    while more := await run_tasks(jobs.app, dsn=shop.dsn, raise_errors=False):
        events += more
    return [event.state for event in events]


async def outcomes(*results):
    return await to_thread(lambda: [(one.state, one.result) for one in results])


async def at_rest(shop):
    """Wait until each task of the outbox has a stored result, and return their states in Orbit."""
    query = "SELECT (SELECT COUNT(*) FROM receiver_outbox) - (SELECT COUNT(*) FROM receiver_task_views) AS waiting"
    await eventually(lambda: shop.sql(query), lambda rows: rows[0]["waiting"] == 0, within_s=90)
    return {row["state"] for row in await shop.sql("SELECT state FROM receiver_task_views")}


@BACKENDS
async def test_a_kill_between_the_commit_and_the_report_leaves_one_row_and_needs_no_review(jobs, variables, shop):
    result = await to_thread(chain(jobs.pay.s("dies", "send"), jobs.record.s()))
    async with working(variables):
        assert await at_rest(shop) == {"SUCCEEDED"}
    assert (journal(jobs, "died"), journal(jobs, "called")) == (["dies"], ["dies"])
    assert await said(shop) == ["pay dies", "record dies", "sent dies"]
    assert await outcomes(result.parent, result) == [("SUCCESS", "dies")] * 2


@long
async def test_a_kill_before_the_commit_leaves_the_row_of_the_next_attempt(jobs, variables, shop):
    await to_thread(jobs.pay.delay, "dies", "die")
    async with working(variables):
        assert await at_rest(shop) == {"SUCCEEDED"}
    assert (journal(jobs, "died"), journal(jobs, "called"), await said(shop)) == (["dies"], ["dies"] * 2, ["pay dies"])


@long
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
@pytest.mark.parametrize(
    ("name", "limit", "error"),
    [
        ("in Python", "soft_time_limit", "SoftTimeLimitExceeded"),
        pytest.param("in a statement", "soft_time_limit", "SoftTimeLimitExceeded", marks=long),
        pytest.param("in Python", "time_limit", "TimeLimitExceeded", marks=long),
    ],
)
async def test_a_time_limit_rolls_the_task_back_and_its_child_goes_on(jobs, variables, shop, name, limit, error):
    async with working(variables, "--concurrency", "1"):
        await to_thread(jobs.record.delay, "before")  # so that the limit need not cover the child's first connection
        await at_rest(shop)
        result = await to_thread(jobs.limited.apply_async, [name], **{limit: 4})
        await to_thread(jobs.record.delay, "after")
        assert await at_rest(shop) == {"SUCCEEDED", "FAILED"}
    ((state, raised),) = await outcomes(result)
    assert (journal(jobs, "waits"), state, type(raised).__name__) == ([name], "FAILURE", error)
    assert await said(shop) == ["record after", "record before"]


@long
async def test_a_task_that_catches_its_soft_time_limit_commits(jobs, variables, shop):
    await to_thread(jobs.limited.apply_async, ["caught"], soft_time_limit=6)
    async with working(variables):
        assert await at_rest(shop) == {"SUCCEEDED"}
    assert await said(shop) == ["begun caught", "cleaned up"]


async def test_a_retry_rolls_back_and_can_have_other_arguments(jobs, shop):
    result = await to_thread(jobs.flaky.delay, "changing", 0, 2)
    assert await run(jobs, shop) == ["CANCELLED", "SUCCEEDED"]
    assert (await outcomes(result), await said(shop)) == ([("SUCCESS", "changed")], ["changed after 1"])
    assert len(journal(jobs, "on_retry changing")) == 1


@long
async def test_retries_follow_celerys_count_and_countdown(jobs, variables, shop):
    def send(*arguments):
        return to_thread(jobs.flaky.apply_async, arguments, link_error=jobs.errback.s())

    async with working(variables) as worker:
        patient, many = await send("patient", 2, 2, 1.5), await send("many", 12, 20)
        changing = await send("changing", 0, 2)
        await at_rest(shop)
        await eventually(lambda: ran("status", variables=variables), lambda ended: ended[0].code == 0)  # no alarm
        spent, expected = await send("spent", 9, 2), await send("expected", 0, 2)
        await at_rest(shop)
        await stop(worker)

    assert [one.state for one in (patient, many, changing, spent, expected)] == ["SUCCESS"] * 3 + ["FAILURE"] * 2
    assert (repr(spent.result), "in flaky" in spent.traceback) == ("OSError('spent')", True)
    assert await said(shop) == ["changed after 1", "many after 12", "patient after 2"]
    assert [line.split()[0] for line in journal(jobs, "try spent")] == ["0", "1", "2"]
    times = [float(line.split()[1]) for line in journal(jobs, "try patient")]
    assert [later - earlier >= 1.5 for earlier, later in pairwise(times)] == [True, True]
    assert sorted(journal(jobs, "errback")) == ["['expected'] EOFError('expected')", "['spent'] OSError('spent')"]

    # A replay only calls the tries that have committed.
    tries = len(journal(jobs, "try"))
    for table in ("receiver_inbox", "receiver_task_views", "receiver_outbox", "receiver_receipts", "notes"):
        await shop.sql(f"DELETE FROM {table}")
    await ran("replay --missing --accept-lost-rows", variables=variables)
    assert await said(shop) == ["changed after 1", "many after 12", "patient after 2"]
    assert (len(journal(jobs, "try")), len(journal(jobs, "errback"))) == (tries + 3, 2)


@long
async def test_autoretry_for_follows_the_count(jobs, shop):
    result = await to_thread(jobs.auto.apply_async, link_error=jobs.errback.s())
    await run(jobs, shop)
    assert journal(jobs, "try auto") == ["0", "1", "2"]
    assert (result.state, journal(jobs, "errback"), await said(shop)) == ("FAILURE", ["[] KeyError('auto')"], [])


@BACKENDS
async def test_an_undeclared_exception_fails_the_task_and_calls_its_errback(jobs, shop):
    result = await to_thread(jobs.flaky.apply_async, ("defect", 0, 2), link_error=jobs.errback.s())
    assert await run(jobs, shop) == ["FAILED"]
    assert repr(await outcomes(result)) == "[('FAILURE', ValueError('defect'))]"
    assert journal(jobs, "errback") == ["['defect'] ValueError('defect')"]
    assert journal(jobs, "on_failure") == ["defect ValueError('defect')"]
    assert (len(journal(jobs, "try")), await said(shop)) == (1, [])


@long
async def test_a_task_that_rejects_itself_is_rolled_back_and_runs_again_without_on_retry(jobs, shop):
    result = await to_thread(jobs.rejecting.delay, "order")
    await run(jobs, shop)
    assert (journal(jobs, "rejected"), journal(jobs, "on_retry")) == (["order"], [])
    assert (result.state, await said(shop)) == ("SUCCESS", ["order"])


@BACKENDS
@pytest.mark.parametrize("replace", ["replace", "replace and catch"])
async def test_ignore_and_replace_commit(jobs, shop, replace):
    ignored = await to_thread(chain(jobs.pay.s("a", "ignore"), jobs.record.s()))
    replaced = await to_thread(chain(jobs.pay.s("b", replace), jobs.record.s()))
    assert await run(jobs, shop) == ["SUCCEEDED"] * 4
    assert await said(shop) == ["pay a", "pay b", "record b", "replacement b"]
    assert await outcomes(ignored.parent, replaced) == [("PENDING", None), ("SUCCESS", "b")]


@pytest.mark.long
@BACKENDS
async def test_ignore_and_a_replacement_survive_a_kill_after_the_commit(jobs, variables, shop):
    ignored = await to_thread(chain(jobs.pay.s("dies-a", "ignore"), jobs.record.s()))
    replaced = await to_thread(chain(jobs.pay.s("dies-b", "replace"), jobs.record.s()))
    async with working(variables):
        assert await at_rest(shop) == {"SUCCEEDED"}
    assert sorted(journal(jobs, "died")) == sorted(journal(jobs, "called")) == ["dies-a", "dies-b"]
    assert await said(shop) == ["pay dies-a", "pay dies-b", "record dies-b", "replacement dies-b"]
    assert await outcomes(ignored.parent, replaced) == [("PENDING", None), ("SUCCESS", "dies-b")]


@long
@BACKENDS
async def test_a_replay_brings_back_the_rows_of_ignore_replace_and_chunks(jobs, variables, shop):
    for then in ("ignore", "replace", "send"):
        await to_thread(jobs.pay.delay, then, then)
    await to_thread(jobs.record.chunks([(1,), (2,), (3,)], 2).apply_async)
    async with working(variables) as worker:
        await at_rest(shop)
        await stop(worker)
    rows = await said(shop)
    assert len(rows) == 8
    for table in ("receiver_inbox", "receiver_task_views", "receiver_outbox", "receiver_receipts", "notes"):
        await shop.sql(f"DELETE FROM {table}")
    # A replacement and the values of a chunk cannot be compared with the first ones.
    (replay,) = await ran("replay --missing --accept-lost-rows --accept-other-arguments", variables=variables)
    async with working(variables):
        await eventually(
            lambda: shop.sql("SELECT 1 FROM receiver_outbox WHERE state = 'waiting'"), lambda left: not left
        )
        await eventually(lambda: said(shop), lambda found: len(found) >= len(rows))
    assert (replay.code, await said(shop)) == (0, rows), replay
    assert await shop.sql("SELECT handler, reason FROM receiver_outbox WHERE state = 'refused'") == []


async def test_each_item_of_a_chunk_has_its_own_transaction(jobs, shop):
    result = await to_thread(jobs.record.chunks([(1,), (1,), (3,)], 2).apply_async)
    await to_thread(jobs.flaky.starmap([("kept", 0, 0), ("defect", 0, 0), ("not reached", 0, 0)]).delay)
    await run(jobs, shop)
    assert await said(shop) == ["kept after 0", "record 1", "record 1", "record 3"]
    assert [one.result for one in result.results] == [[1, 1], [3]]


@long
async def test_a_chunk_goes_on_after_a_kill_between_its_items(jobs, variables, shop):
    names = ["a", "dies", "z"]
    result = await to_thread(jobs.pay.chunks([(name, "send") for name in names], 3).apply_async)
    async with working(variables):
        assert await at_rest(shop) == {"SUCCEEDED"}
    assert (journal(jobs, "died"), journal(jobs, "called")) == (["dies"], names)
    assert await said(shop) == [f"{word} {name}" for word in ("pay", "sent") for name in names]
    assert await outcomes(*result.results) == [("SUCCESS", names)]


@pytest.mark.long
async def test_tasks_with_one_concurrency_key_take_turns(jobs, variables, shop):
    for _ in range(3):
        await to_thread(jobs.alone.delay, 7)
    async with working(variables, "--concurrency", "3"):
        assert await at_rest(shop) == {"SUCCEEDED"}
    assert (journal(jobs, "turn"), await said(shop)) == (["begin account-7", "end"] * 3, ["alone 7"] * 3)

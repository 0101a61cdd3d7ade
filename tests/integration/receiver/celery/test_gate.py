"""Revocations, rate limits and rejections. test_compared.py has what they mean to Celery."""

import importlib
import json
import signal
import sys
from asyncio import create_task, to_thread

import pytest
from celery import chain

from receiver.app.gate import gate_of
from receiver.app.revoked import RevocationLookup, RevocationReader
from receiver.celery import app_of, joining
from receiver.outbox.records.revocations import Target
from receiver.testing import run_tasks
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.commands import ran
from tests.support.receiver.fixtures.manual_examples import engine_of
from tests.support.receiver.fixtures.process import ReceiverProcess, receiver_variables

MODULE = "tests.support.receiver.celery_apps.revoke_and_limit_jobs"


@pytest.fixture
def jobs(tmp_path, shop, monkeypatch):
    monkeypatch.setenv("CELERY_GATED", str(tmp_path))
    monkeypatch.setenv("ORBIT_RECEIVER_DSN", shop.dsn)
    module = importlib.import_module(MODULE)
    yield module
    module.signals.task_revoked.disconnect(module.revoked)
    module.app.conf.broker_transport = None  # so that no later message is taken for this app's
    del sys.modules[MODULE]


@pytest.fixture
def variables(tmp_path, node, credentials, receiver):
    made = receiver_variables(tmp_path, url=node.base_url, credentials=credentials, dsn=receiver.dsns.run)
    return made | {"CELERY_GATED": str(tmp_path)}


@pytest.fixture
def work(variables):
    return lambda slots: ReceiverProcess("work", f"{MODULE}:app", "-c", str(slots), variables=variables)


async def written(jobs, word, count):
    return await eventually(lambda: to_thread(jobs.lines, word), lambda found: len(found) >= count, within_s=60)


async def test_a_revocation_commits_with_its_caller(jobs, shop):
    def send():
        kept, dropped = jobs.remind.delay("kept"), jobs.remind.delay("dropped")
        with engine_of(shop.run_dsn).connect() as connection, joining(connection):
            kept.revoke()
            connection.rollback()
            dropped.revoke()
            connection.commit()
        return kept, dropped

    results = await to_thread(send)
    await run_tasks(jobs.app, dsn=shop.dsn)
    assert [one.state for one in results] == ["SUCCESS", "REVOKED"]
    assert (jobs.lines("ran"), jobs.lines("revoked")) == (["kept"], ["dropped False"])


async def test_an_old_revocation_holds_for_a_later_step_but_not_for_an_id_that_is_used_again(jobs, shop):
    used_again = "北" * 300
    last = await to_thread(chain(jobs.remind.si("first"), jobs.remind.si("last")))
    await to_thread(jobs.app.control.revoke, [last.id, used_again])
    await to_thread(jobs.remind.apply_async, ("at once",), task_id=used_again, ignore_result=True)
    await shop.sql("UPDATE receiver_outbox SET created_at = created_at - INTERVAL 1 DAY")
    await shop.sql("UPDATE receiver_revocations SET revoked_at = revoked_at - INTERVAL 1 DAY")
    await to_thread(jobs.remind.apply_async, ("a day later",), task_id=used_again, ignore_result=True)
    await run_tasks(jobs.app, dsn=shop.dsn)
    assert jobs.lines("ran") == ["first", "a day later"]


async def hours_pass(shop, hours):
    await shop.sql("UPDATE receiver_revocations SET revoked_at = revoked_at - INTERVAL %s HOUR", hours)
    await shop.sql(
        "UPDATE receiver_outbox SET created_at = created_at - INTERVAL %s HOUR, request = JSON_REPLACE(request,"
        " '$.payload.sent_at', CAST(request->'$.payload.sent_at' AS SIGNED) - 3600 * %s)",
        hours,
        hours,
    )


async def run_all(jobs, shop):
    while await run_tasks(jobs.app, dsn=shop.dsn):
        pass


def uses_of(jobs, task_id):
    """Each way in which a message with this id follows from another one, under the name that its task notes."""
    step = jobs.remind.si

    def own(signature):
        return signature.set(task_id=task_id, ignore_result=True)

    return {
        "retry": own(jobs.retrying.si("retry")),
        "large retry": own(jobs.retrying.si("large retry", countdown=None).set(headers={"long": "x" * 600_000})),
        "replacement": own(jobs.replaced.si("replacement")),
        "requeue": own(jobs.requeued.si("requeue")),
        "step": step("-") | step("-") | own(step("step")),
        "step of a retry": jobs.retrying.si("-") | own(step("step of a retry")),
        "step of a body": jobs.credit.si("-") | own(step("step of a body")),
        "link": step("-").set(link=own(step("link"))),
        "sent by a body": jobs.sending.si("sent by a body", task_id),
    }


async def send_all(uses):
    for signature in uses.values():
        await to_thread(signature.apply_async)


async def test_all_that_follows_from_an_id_that_is_used_again_runs(jobs, shop):
    await to_thread(jobs.app.control.revoke, "reminder-7", terminate=True)
    await hours_pass(shop, 4)
    await send_all(uses := uses_of(jobs, "reminder-7"))
    await run_all(jobs, shop)
    assert set(jobs.lines("ran")) - {"-"} == uses.keys()


@pytest.mark.long
@pytest.mark.parametrize("has_sent_at", [True, False], ids=["with sent_at", "stored without sent_at"])
async def test_all_that_follows_from_revoked_work_is_dropped_next_week(jobs, shop, has_sent_at):
    await send_all(uses_of(jobs, "reminder-7"))
    await to_thread(jobs.app.control.revoke, "reminder-7")
    await hours_pass(shop, 7 * 24)
    if not has_sent_at:
        await shop.sql("UPDATE receiver_outbox SET request = JSON_REMOVE(request, '$.payload.sent_at')")
    await run_all(jobs, shop)
    assert set(jobs.lines("ran")) - {"-"} == {"sent by a body"}  # the application has sent this one only now


@pytest.mark.parametrize("removed", [False, True], ids=["rows kept", "rows removed"])
async def test_a_retry_counts_as_sent_with_its_first_task(jobs, shop, removed):
    await to_thread(jobs.app.control.revoke, ["used again", "revoked twice"])
    await hours_pass(shop, 4)
    for name in ("used again", "revoked twice", "revoked"):
        await to_thread(jobs.retrying.apply_async, (name, 60), task_id=name)
    await run_tasks(jobs.app, dsn=shop.dsn)
    await to_thread(jobs.app.control.revoke, ["revoked twice", "revoked"])
    await hours_pass(shop, 8 * 24)
    await shop.sql("UPDATE receiver_outbox SET created_at = UTC_TIMESTAMP(6) WHERE state = 'waiting'")  # a late retry
    if removed:
        await shop.sql("DELETE FROM receiver_outbox WHERE state = 'submitted'")
    await run_all(jobs, shop)
    assert jobs.lines("ran") == ["used again"]


async def test_a_missing_table_is_not_taken_for_no_revocations(jobs, shop, receiver):
    revoked = RevocationReader(receiver.lane(), "a" * 32)
    await revoked.start()  # it sees an empty table
    await to_thread(jobs.app.control.revoke, "unwanted")
    await shop.sql("RENAME TABLE receiver_revocations TO away")
    finding = create_task(revoked.find(RevocationLookup("key", (Target("id", "unwanted"),), 3600)))
    await eventually(lambda: to_thread(lambda: revoked.problem))
    await shop.sql("RENAME TABLE away TO receiver_revocations")
    assert await finding is not None


async def test_a_plain_revocation_neither_undoes_nor_renews_a_termination(jobs, shop, receiver):
    control, revoked = jobs.app.control, RevocationReader(receiver.lane(), "a" * 32)
    await to_thread(control.revoke, "old", terminate=True)
    await hours_pass(shop, 4)
    for name in ("old", "first", "last", "stamped"):
        signature = jobs.remind.si(name).set(task_id=name)
        signature.stamp(export=name)
        await to_thread(signature.delay)
    await to_thread(control.revoke, "first", terminate=True)
    await to_thread(control.revoke_by_stamped_headers, {"export": "stamped"}, terminate=True, signal="SIGKILL")
    await to_thread(control.revoke, ["old", "first", "last", "stamped"])
    await to_thread(control.revoke, "last", terminate=True)

    app_of(jobs.app).discover()
    signals = {}
    for row in await shop.sql("SELECT * FROM receiver_outbox WHERE handler = 'gated.remind'"):
        payload = json.loads(row["request"])["payload"]
        lookup = gate_of(app_of(jobs.app)).lookup_for(row["operation_key"], "celery", payload)
        signals[payload["headers"]["id"]] = (await revoked.find(lookup)).terminate_signal
    assert signals == {"old": None, "first": "SIGTERM", "last": "SIGTERM", "stamped": "SIGKILL"}


async def test_a_stamp_revokes_the_tasks_that_have_it(jobs, shop):
    for customer in (7, 8):
        signature = jobs.remind.si(customer)
        signature.stamp(customer=customer)
        await to_thread(signature.delay)
    await to_thread(jobs.app.control.revoke_by_stamped_headers, {"customer": [6, 7]})
    await run_tasks(jobs.app, dsn=shop.dsn)
    assert jobs.lines("ran") == ["8"]


@pytest.mark.long
async def test_a_replay_brings_back_the_rows_of_a_task_whose_revocation_came_too_late(jobs, shop, work, variables):
    async def at_rest():
        query = "SELECT 1 FROM receiver_outbox LEFT JOIN receiver_task_views USING (task_id) WHERE task_version IS NULL"
        await eventually(lambda: shop.sql(query), lambda rows: not rows, within_s=60)

    late, in_time = [await to_thread(jobs.credit.delay, name) for name in ("late", "in time")]
    await to_thread(in_time.revoke)
    async with work(1) as worker:
        await at_rest()
        await to_thread(late.revoke)
        await at_rest()
        worker.send(signal.SIGTERM)  # a replay leaves a result that is not acknowledged to the next worker
        await worker.ended()
    for table in ("receiver_inbox", "receiver_task_views", "receiver_receipts", "notes"):
        await shop.sql(f"DELETE FROM {table}")
    (replay,) = await ran(
        "replay --missing --accept-lost-rows", variables=variables | {"RECEIVER_HANDLER": f"{MODULE}:app"}
    )
    assert (replay.code, await shop.notes(), late.state) == (0, [("", "late")], "SUCCESS")


async def test_an_unknown_signal_is_refused(jobs, shop):
    with pytest.raises(ValueError, match="SIGNOPE"):
        await to_thread(jobs.app.control.revoke, "id", terminate=True, signal="SIGNOPE")
    assert not await shop.sql("SELECT 1 FROM receiver_revocations")


@pytest.mark.long
async def test_terminate_stops_a_running_task_without_a_review_or_another_attempt(jobs, shop, work):
    results = {name: await to_thread(jobs.endless.delay, name) for name in ("TERM", "KILL", "USR1")}
    async with work(3):
        await written(jobs, "ran", 3)
        for name, result in results.items():
            await to_thread(result.revoke, terminate=True, signal=name)
        assert sorted(await written(jobs, "revoked", 2)) == ["KILL True", "TERM True"]
        ends = "SELECT v.state FROM receiver_task_views v JOIN receiver_outbox USING (task_id) WHERE handler = %s"
        rows = await eventually(lambda: shop.sql(ends, jobs.endless.name), lambda found: len(found) == 3)
    assert sorted(row["state"] for row in rows) == ["CANCELLED", "CANCELLED", "SUCCEEDED"]
    assert [one.state for one in results.values()] == ["REVOKED", "REVOKED", "SUCCESS"]
    assert (sorted(jobs.lines("cleaned")), len(jobs.lines("ran"))) == (["TERM", "USR1"], 3)


@pytest.mark.long
async def test_a_rate_limit_spreads_its_tasks_and_leaves_the_only_slot_to_others(jobs, work):
    for _ in range(20):
        await to_thread(jobs.limited.delay)
    async with work(1):
        await written(jobs, "ran", 1)
        await to_thread(jobs.remind.delay, "other")
        times = [float(one) for one in await written(jobs, "at", 20)]
    assert times[-1] - times[1] > 17 / 5
    assert "other" in jobs.lines("ran")[:-1]


@pytest.mark.long
async def test_the_turns_of_revoked_tasks_hold_up_no_new_one(jobs, shop, work):
    results = [await to_thread(jobs.slowly.delay, "early") for _ in range(100)]  # turns for 200 s
    async with work(2):
        await written(jobs, "ran", 5)
        await to_thread(jobs.app.control.revoke, [one.id for one in results])
        for _ in range(2):
            await to_thread(jobs.slowly.delay, "new")
        await written(jobs, "ran new", 2)


async def test_a_rejected_task_goes_on_beyond_its_attempts(jobs, shop):
    result = await to_thread(jobs.rejecting.delay, 12)
    while await run_tasks(jobs.app, dsn=shop.dsn):
        pass
    assert (result.result, jobs.lines("redelivered")) == ("at last", ["False"] + ["True"] * 12)


async def test_a_message_that_celery_drops_is_a_failure_with_a_bounded_traceback(jobs, shop, caplog):
    caplog.set_level("CRITICAL", "celery.app.trace")  # pytest-xdist cannot pass on half of a surrogate pair
    dropped = await to_thread(jobs.dropping.delay)
    refused = await to_thread(jobs.remind.apply_async, ("pickled",), serializer="pickle")
    event, _ = await run_tasks(jobs.app, dsn=shop.dsn, raise_errors=False)
    assert (dropped.state, refused.state) == ("FAILURE", "FAILURE")
    details = json.loads(event.result)
    assert ("bad" in details["message"], "in dropping" in details["traceback"]) == (True, True)
    assert len(event.result) < 6000

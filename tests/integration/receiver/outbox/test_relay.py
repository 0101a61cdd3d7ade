"""The relay of a running receiver: each committed row becomes one task, and what cannot is visible."""
# ruff: noqa: F811 - fixtures

import json
import signal
from contextlib import AsyncExitStack

import httpx
import pytest
from sqlalchemy import NullPool
from sqlalchemy.ext.asyncio import create_async_engine

from orbit.mysql.statement import Statement
from orbit.sdk import OrbitClient
from orbit.server.services.access import Permission
from receiver import outbox
from receiver.core.records.outbox import rows
from receiver.core.records.outbox.states import LEASE_S, RowState
from receiver.outbox import relay, unclaimed
from receiver.outbox.records import claims
from receiver.outbox.records.claims import LOCKED_REASON, SendResult
from tests.support.platform.nodes import Api, fresh_credentials
from tests.support.processes.scraped import Scraped
from tests.support.processes.waiting import DEADLINE_S, eventually, until
from tests.support.receiver.fixtures.outbox_application import Application
from tests.support.receiver.fixtures.process import ReceiverProcess, message, receiver_variables, subscribe
from tests.support.receiver.fixtures.relays import gap_locked, gate, is_claimed, leader  # noqa: F401
from toxiproxy import DropCommitOk, End, MySQLProxy


@pytest.mark.oceanbase
@pytest.mark.long
async def test_instances_share_a_backlog_of_small_and_large_tasks(application, platform_dsn):
    small, large = [f"small-{number}" for number in range(600)], ["large-1", "large-2", "large-3"]
    await application.commit(*small, labels={"shop": "北"}, priority=4)
    await application.commit(*large, payload="🙂" * 100_000)
    async with application.receiver(), application.receiver():
        await application.all_submitted()
    assert await application.tasks() == sorted(small + large)
    stored = await application.rows()
    async with OrbitClient.from_environment(application.variables) as client:
        for key in (*small[::97], *large):
            task = await client.get_task(stored[key]["task_id"])
            expected = ("🙂" * 100_000, {}, 0) if key in large else (0, {"shop": "北"}, 4)
            assert (task.key, json.loads(bytes(task.payload)), task.labels, task.priority) == (key, *expected)
        # A program that changes over to the outbox keeps its tasks.
        assert not (await client.submit("charge", 0, key="small-1", labels={"shop": "北"}, priority=4)).created


@pytest.mark.oceanbase
async def test_open_transactions_hold_up_nothing_and_count_only_if_they_commit(application):
    await application.commit("locked")
    engine = create_async_engine(application.engine.url.set(drivername="mysql+aiomysql"), poolclass=NullPool)
    async with engine.connect() as late, engine.connect() as undone:
        await late.execute(outbox.task("charge", 0, key="late"))
        await late.execute(outbox.task("charge", 0, key="locked"))
        await undone.execute(outbox.task("charge", 0, key="undone"))
        async with application.receiver():
            await application.commit("early")
            await application.until(early="submitted")
            assert {*await application.tasks()} - {"locked"} == {"early"}  # that one was committed before
            await undone.rollback()
            await late.commit()
            await application.all_submitted()
    assert await application.tasks() == ["early", "late", "locked"]


@pytest.mark.long
async def test_tasks_are_sent_once_while_a_rolled_back_savepoint_locks_the_index(application, gate, monkeypatch):
    async def count(data):
        sent.append(data.count(b'"operation_key"'))

    sent, gate.judge = [], count
    monkeypatch.setattr(relay, "SUBMIT_MAX", 2)
    monkeypatch.setattr(relay, "LEASE_S", 3600)
    await application.commit("a", "b", "c")
    await application.sql("UPDATE receiver_outbox SET due_at = UTC_TIMESTAMP() - INTERVAL 1 HOUR")  # all the same
    async with AsyncExitStack() as lock, AsyncExitStack() as running:
        await lock.enter_async_context(gap_locked(application))
        await running.enter_async_context(application.receiver(ORBIT_URL=gate.url))
        await eventually(application.tasks, lambda found: len(found) == 3)
        await application.commit("ahead", priority=1)
        await eventually(application.tasks, lambda found: len(found) == 4)
        found = {(row["state"], row["chosen_queue_id"], row["reason"]) for row in (await application.rows()).values()}
        assert (found, sent) == ({("waiting", application.queue_id, LOCKED_REASON)}, [2, 1, 1])
        await lock.aclose()
        await application.all_submitted()
    assert await application.tasks() == ["a", "ahead", "b", "c"]


@pytest.mark.long
async def test_a_task_whose_sending_fails_while_the_index_is_locked_is_sent_again(application, gate, monkeypatch):
    async def fail_once(_):
        gate.judge = None
        return 503

    gate.judge = fail_once
    monkeypatch.setattr(relay, "LEASE_S", 0)
    await application.commit("one")
    only_claims = application.receiver(ORBIT_URL=gate.url, RECEIVER_MAX_CONNECTIONS="8")
    async with gap_locked(application), only_claims:
        await eventually(application.tasks, lambda found: found == ["one"])
    assert (gate.judge, (await application.rows())["one"]["reason"]) == (None, LOCKED_REASON)


async def test_higher_priorities_are_sent_first(application, gate, monkeypatch):
    monkeypatch.setattr(relay, "MAX_CONCURRENT_BATCHES", 1)
    await application.commit("old", "new")
    await application.commit("middle", priority=1)
    await application.commit("urgent", priority=9)
    async with application.receiver(ORBIT_URL=gate.url):
        await application.all_submitted()
    assert gate.sent == ["urgent", "middle", "old", "new"]


@pytest.mark.long
async def test_the_age_of_a_task_is_reported_although_others_have_overtaken_it(application, receiver):
    await application.commit("old")
    await application.sql("UPDATE receiver_outbox SET created_at = SUBTIME(created_at, '1:00'), due_at = created_at")
    await application.commit("new")
    await application.commit(*map(str, range(rows.MAX_ROWS)), priority=1)
    assert (await rows.Outbox(receiver.lane(), application.queue_id).summary()).behind_s >= 3600


async def test_a_result_chains_the_next_task_in_the_trace_of_the_first(application, api, spans, platform_dsn):
    async def chain(transaction, event):
        await transaction.execute(outbox.task("ship", {}, key="second"))

    from opentelemetry import trace  # the fixture has set it up

    with trace.get_tracer("test").start_as_current_span("order") as span:
        await application.commit("first")
    async with application.receiver(chain):
        await api.cancel((await application.until(first="submitted"))["first"]["task_id"])
        found = await application.until(second="submitted")
    assert await application.tasks() == ["first", "second"]
    assert f"{span.get_span_context().trace_id:032x}" in found["second"]["trace"]


@pytest.mark.parametrize("claimed", [False, pytest.param(True, marks=pytest.mark.long)])
async def test_no_lock_lasts_during_the_call_and_a_killed_relay_leaves_one_task(application, gate, claimed):
    """Without a claim, the row is still due, so the next relay need not wait."""
    gate.lose_answers, gate.hang = 1, True
    variables = application.variables | {"ORBIT_URL": gate.url, "RECEIVER_MAX_CONNECTIONS": "8" if claimed else ""}
    async with ReceiverProcess("consume", variables=variables) as process:
        await (process.logged(message("relay polls")) if claimed else leader(application))
        await application.commit("one")
        await until(lambda: not gate.lose_answers)
        assert await application.sql("SELECT 1 FROM receiver_outbox FOR UPDATE NOWAIT")
        process.send(signal.SIGKILL)
        await process.ended()
    assert await application.tasks() == ["one"]
    assert ((await application.rows())["one"]["state"], await is_claimed(application, "one")) == ("waiting", claimed)
    if claimed:
        await application.sql("UPDATE receiver_outbox SET due_at = due_at - INTERVAL %s SECOND", LEASE_S)
    async with application.receiver():
        await application.all_submitted()
    assert await application.tasks() == ["one"]


async def test_lost_answers_of_orbit_and_of_mysql_leave_one_task(application, gate, receiver):
    async def lose_next_commit(_):
        if not gate.lose_answers and not armed:
            armed.append(proxy.arm(DropCommitOk(End.RST)))

    armed, gate.lose_answers, gate.judge = [], 1, lose_next_commit
    async with MySQLProxy(*receiver.dsns.run.hosts[0]) as proxy:
        dsn = receiver.dsns.run.with_host("127.0.0.1", proxy.port).render()
        async with application.receiver(ORBIT_URL=gate.url, ORBIT_RECEIVER_DSN=dsn):
            await application.commit("one", "two")
            await application.all_submitted()
            await armed[0].wait(DEADLINE_S)
    assert gate.lose_answers == 0
    assert await application.tasks() == ["one", "two"]


async def test_rows_wait_while_orbit_is_away_and_status_says_why(application, gate, ran):
    async def away(_):
        return 503

    gate.judge = away
    await application.commit("one", "two")
    async with application.receiver(ORBIT_URL=gate.url):
        await eventually(application.rows, lambda found: any(row["reason"] for row in found.values()))
    status, doctor, shown = await ran(
        "status --json", "doctor --json", "show task --key one --json", variables=application.variables
    )
    (found,) = status.objects
    assert (status.code, found["outbox_waiting"], found["outbox_refused"]) == (1, 2, 0)
    assert ["503" in problem for problem in found["problems"]] == [True]
    assert [one["state"] for one in doctor.objects if one["check"] == "outbox"] == ["warning"]
    assert (shown.code, shown.objects[0]["state"]) == (1, "waiting")
    await application.sql("UPDATE receiver_outbox SET due_at = created_at")  # one may have been claimed at the end
    async with application.receiver():
        await application.all_submitted()
    status, shown = await ran("status", "show task --key one --json", variables=application.variables)
    assert status.code == 0
    assert (shown.objects[0]["state"], shown.objects[0]["state_in_orbit"]) == ("submitted", "WAITING")


async def test_a_task_for_which_a_proxy_refuses_the_whole_request_holds_up_no_other(application, gate):
    async def picky(data):
        return 413 if b'"large"' in data else 403 if b'"suspect"' in data else None

    gate.judge = picky
    await application.commit("suspect", "large", "a", "b")
    async with application.receiver(ORBIT_URL=gate.url):
        await application.until(a="submitted", b="submitted", large="refused", suspect="waiting")
    assert await application.tasks() == ["a", "b"]


async def test_without_the_permission_rows_wait_and_results_are_still_stored(receiver, platform_dsn, node, tmp_path):
    permissions = [one for one in Permission if one is not Permission.TASKS_SUBMIT]
    credentials = await fresh_credentials(platform_dsn, permissions=permissions)
    application = await application_of(receiver, platform_dsn, node, tmp_path, credentials)
    await application.commit("one")
    async with application.receiver() as running:
        found = await eventually(application.rows, lambda found: found["one"]["reason"])
        assert (found["one"]["state"], running.running) == ("waiting", True)
    assert "tasks:submit" in found["one"]["reason"]


async def test_verify_does_not_pass_for_tasks_that_it_may_not_read(receiver, platform_dsn, node, tmp_path, ran):
    permissions = [one for one in Permission if one is not Permission.TASKS_READ]
    credentials = await fresh_credentials(platform_dsn, permissions=permissions)
    application = await application_of(receiver, platform_dsn, node, tmp_path, credentials)
    (unused,) = await ran("verify --platform", variables=application.variables)
    await application.commit("one", "two")
    async with application.receiver():
        await application.all_submitted()
    (used,) = await ran("verify --platform --json", variables=application.variables)
    assert (unused.code, used.code, [one["problem"] for one in used.objects]) == (0, 1, ["not_compared"])


@pytest.mark.long
@pytest.mark.parametrize("lacks", [True, False])
async def test_doctor_notes_a_missing_permission_before_any_task_waits(
    application, platform_dsn, credentials, ran, lacks
):
    names = {name: credentials[name] for name in ("application", "namespace", "environment", "queue")}
    permissions = [one for one in Permission if not lacks or one is not Permission.TASKS_SUBMIT]
    token = (await fresh_credentials(platform_dsn, permissions=permissions, **names))["token"]
    variables = application.variables | {"ORBIT_TOKEN": token}  # the file still lists tasks:submit
    (doctor,) = await ran("doctor --json", variables=variables)
    notes = [(one["state"], "tasks:submit" in one["detail"]) for one in doctor.objects if one["check"] == "outbox"]
    assert (doctor.code, notes, await application.tasks()) == (0, [("ok", True)] if lacks else [], [])


async def application_of(receiver, platform_dsn, node, folder, credentials):
    api = Api(node.base_url, credentials)
    async with api.http:
        subscription_id = await subscribe(api)
    variables = receiver_variables(
        folder, url=node.base_url, credentials=credentials, dsn=receiver.dsns.run, subscription_id=subscription_id
    )
    return Application(receiver, platform_dsn, credentials, variables)


async def test_each_queue_gets_its_own_tasks_and_none_is_guessed(
    application, receiver, platform_dsn, node, tmp_path, ran
):
    other = await application_of(receiver, platform_dsn, node, tmp_path, await fresh_credentials(platform_dsn))
    await application.commit("earlier")
    async with application.receiver():
        await application.all_submitted()
    async with application.receiver(), other.receiver():
        # It was sent while there was only one queue, and stays with that.
        for one, count in ((other, 0), (application, 1)):
            assert (await ran("outbox resubmit", variables=one.variables))[0].out == f"resubmitted={count}\n"
        await application.all_submitted()
        await application.commit("mine", queue_id=application.queue_id)
        await application.commit("theirs", queue_id=other.queue_id)
        await application.commit("typo", queue_id="f" * 32)
        await application.commit("unnamed")
        await application.until(mine="submitted", theirs="submitted", unnamed="refused")
        await ran("outbox retry --all", variables=application.variables)
        await application.until(unnamed="refused")
        status, retried = await ran("status --json", "outbox retry unnamed --to-this-queue", variables=other.variables)
        await application.until(unnamed="submitted", typo="waiting")
    assert (len(status.objects[0]["problems"]), retried.out) == (2, "retried=1\n")
    assert (await application.tasks(), await other.tasks()) == (["earlier", "mine"], ["theirs", "unnamed"])

    # A queue's receiver may be down, so every status reports its tasks. But only its own credentials decide.
    await application.commit("stuck", queue_id=other.queue_id)
    await application.sql("UPDATE receiver_outbox SET created_at = '2020-01-01' WHERE operation_key = 'stuck'")
    answers = await ran("outbox discard typo", "outbox discard stuck", "status", variables=application.variables)
    assert [one.code for one in answers] == [0, 1, 1]


async def test_an_outcome_does_not_count_for_the_task_that_has_taken_a_discarded_key(application, receiver):
    lane = receiver.lane()
    await application.commit("replaced", "too_late")
    claimed = await lane.run(
        lambda tx: claims.claim(tx, "", 9, relay_queue_id=application.queue_id, record_queue=True), budget_s=30
    )
    people = rows.Outbox(lane, application.queue_id)
    assert await people.discard(await people.find_by_keys("replaced", "too_late")) == 2
    await application.commit("replaced", payload=1)
    outcomes = dict.fromkeys(claimed, SendResult(RowState.SUBMITTED, task_id="1" * 32))
    await lane.run(lambda tx: claims.record_outcomes(tx, "", outcomes, relay_queue_id="0" * 32), budget_s=30)
    states = {key: row["state"] for key, row in (await application.rows()).items()}
    assert states == {"replaced": "waiting", "too_late": "submitted"}


@pytest.mark.long
async def test_the_metrics_count_what_waits_and_what_is_refused(application):
    await application.commit("sent", "refused", "waiting")
    later = "due_at = due_at + INTERVAL 1 DAY, created_at = created_at - INTERVAL 1 HOUR"
    await application.sql(f"UPDATE receiver_outbox SET state = operation_key, {later} WHERE operation_key <> 'sent'")
    async with ReceiverProcess("consume", "--http", "127.0.0.1:0", variables=application.variables) as process:
        (line,) = await process.logged(message("monitoring"))
        await application.until(sent="submitted")
        async with httpx.AsyncClient() as client:
            found = Scraped((await client.get(f"http://{line['address']}/metrics")).text)
    assert [found["receiver_outbox_tasks", state] for state in ("waiting", "refused")] == [1, 1]
    assert found["receiver_outbox_submitted_total"] == 1
    assert found["receiver_outbox_oldest_waiting_seconds"] >= 3600


@pytest.mark.long
async def test_statements_read_few_rows_of_a_large_table(application, receiver):
    await application.sql(
        "INSERT INTO receiver_outbox (operation_key, queue_id, handler, request, request_bytes, request_sha256, state,"
        " created_at, due_at) WITH RECURSIVE d (n) AS (SELECT 0 UNION ALL SELECT n + 1 FROM d WHERE n < 199)"
        " SELECT CONCAT(a.n, '-', b.n), IF(a.n < 100, '', %s), 'h', '{}', 2, '', IF(b.n < 100, 'submitted', 'waiting'),"
        " '2020-01-01', '2020-01-01' FROM d AS a, d AS b",
        application.queue_id,
    )
    await application.sql("ANALYZE TABLE receiver_outbox")
    lane = receiver.lane()
    people = rows.Outbox(lane, application.queue_id)

    async def reads():
        found = await lane.read(
            lambda tx: tx.fetch(Statement("SHOW SESSION STATUS LIKE 'Handler_read%%'")), budget_s=30
        )
        return sum(int(count) for _, count in found)

    async def poll(transaction, sent):
        due = await claims.poll(transaction, application.queue_id, sent=sent, leads=True)
        assert [len(one) for one in due.queues.values()] == [claims.POLL_LIMIT] * 2
        assert due.keys.isdisjoint(sent)

    first_rows = "SELECT operation_key FROM receiver_outbox WHERE state = 'waiting' ORDER BY operation_key LIMIT %s"
    unmarked = [row["operation_key"] for row in await application.sql(first_rows, unclaimed.MAX_UNCLAIMED_ROWS)]

    async def round_of_the_relay(transaction):
        claimed = await claims.claim(transaction, "", 10, relay_queue_id=application.queue_id, record_queue=True)
        outcomes = dict.fromkeys(claimed, SendResult(RowState.SUBMITTED, task_id="1" * 32))
        await claims.record_outcomes(transaction, "", outcomes, relay_queue_id="0" * 32)

    async def three_pages():
        pages = people.pages(RowState.SUBMITTED)
        assert len({entry for _ in range(3) for entry in await anext(pages)}) == 3 * rows.MAX_ROWS
        await pages.aclose()

    for work, most in (
        (lambda: lane.read(lambda tx: poll(tx, []), budget_s=30), 100),
        (lambda: lane.read(lambda tx: poll(tx, unmarked), budget_s=30), 100 + unclaimed.MAX_UNCLAIMED_ROWS),
        (lambda: lane.run(round_of_the_relay, budget_s=30), 100),
        (people.summary, 7 * rows.MAX_ROWS),
        (three_pages, 4 * rows.MAX_ROWS),
        (lambda: people.start_of_latest(100), 300),
    ):
        before = await reads()
        await work()
        assert await reads() - before < most

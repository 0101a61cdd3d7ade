"""What a person sees of the tasks that wait for others, and how the commands end their waiting."""

import json
from asyncio import to_thread

import pytest
from celery import chord

from orbit.mysql.lane import Lane
from orbit.mysql.statement import Statement
from receiver.celery.failures import serialize_exception
from receiver.celery.messages.conversion import build_announcement, parse_stored_message
from receiver.core.records.join_states import COLUMNS
from receiver.flows.reading import FlowReader
from receiver.outbox.request import build_row
from receiver.outbox.statement import build_insert
from receiver.testing import run_tasks, submitted
from tests.support.receiver.apps.fixable_jobs import app, celery, load, report, step
from tests.support.receiver.fixtures.manual_examples import engine_of
from tests.support.receiver.fixtures.process import receiver_variables, subscribe


class Desk:
    """A database whose tasks `run_tasks` runs, and the commands for it."""

    def __init__(self, database, ran, variables):
        self.sql, self.dsn, self._ran, self._variables = database.sql, database.dsns.run, ran, variables

    async def write(self, *statements):
        def execute():
            with engine_of(self.dsn).begin() as connection:
                for one in statements:
                    one(connection) if callable(one) else connection.execute(one)

        await to_thread(execute)

    async def work(self, handler=app):
        events = await run_tasks(handler, dsn=self.dsn.render(), raise_errors=False)
        return [(one.key, one.state) for one in events]

    async def run(self, command):
        return await self._ran.one(*command.split(), variables=self._variables)

    async def status(self):
        """Return the exit code and the fields."""
        answer = await self.run("status --json")
        return answer.code, answer.objects[0]


@pytest.fixture
async def desk(monkeypatch, tmp_path, node, credentials, receiver, api, ran):
    for word in ("broken", "unsure"):
        (tmp_path / word).touch()
    monkeypatch.setenv("BROKEN_WORDS", str(tmp_path))
    monkeypatch.setenv("ORBIT_RECEIVER_DSN", receiver.dsns.run.render())
    about = {"url": node.base_url, "credentials": credentials, "subscription_id": await subscribe(api)}
    variables = receiver_variables(tmp_path, dsn=receiver.dsns.run, **about)
    return Desk(receiver, ran, variables)


async def test_status_names_a_held_task_and_not_those_behind_it(desk):
    await desk.write(
        step.statement("broken", key="a"),
        step.statement("fine", key="b"),
        step.statement("held", key="c", after=["a", "b"]),
        step.statement("behind", key="d", after=["c"]),
    )
    await desk.work()
    code, found = await desk.status()
    held = {"state": "held", "key": "c", "name": "waiting.step", "size": 2, "succeeded": 1, "held_by": {"a": "FAILED"}}
    assert (code, found["flows"], found["flows_waiting"]) == (1, [held], 1)
    ((member,), (problem,)) = (
        await desk.sql("SELECT * FROM receiver_outbox WHERE operation_key = 'a'"),
        found["problems"],
    )
    assert problem.endswith(f"orbit task retry {member['task_id']}")

    await desk.write(lambda connection: step.cancel("c", connection))
    code, found = await desk.status()
    assert (code, found.get("flows")) == (0, None)


async def test_a_failed_chord_is_named_but_is_no_problem(desk):
    members = [load.s("fine"), load.s("broken").set(task_id="second")]
    result = await to_thread(chord(members, report.s()).apply_async)
    await desk.work(celery)
    code, found = await desk.status()
    (flow,) = found["flows"]
    assert (code, flow["state"], flow["chord"], flow["held_by"]) == (
        0,
        "failed",
        result.parent.id,
        {"second": "FAILED"},
    )
    assert (flow["name"], flow["callback_id"]) == ("waiting.report", result.id)
    assert any(line.endswith("orbit task retry second") for line in (await desk.run("status")).said)


async def replace_by_discard_notice(desk):
    """Leave what releases up to 0.14.0 have queued when they gave up the result of an `exactly_once` task."""
    (member,) = [one for one in await submitted(dsn=desk.dsn.render()) if one.task.handler == load.name]
    error = json.dumps({"exception": serialize_exception(ValueError()), "traceback": ""})
    message = parse_stored_message(bytes(member.task.payload))
    notice = build_announcement(message, state="FAILED", code="TASK_RAISED", error=error)
    await desk.sql("DELETE FROM receiver_outbox WHERE operation_key = %s", member.key)
    await desk.write(build_insert(build_row(*notice)))


@pytest.mark.parametrize(
    ("how", "state", "command"),
    [
        ("revoked", "CANCELLED", "receiver outbox discard"),
        ("expired", "CANCELLED", "receiver outbox discard"),
        ("body", "DISCARDED", "--include-discarded"),
    ],
)
async def test_no_retry_is_advised_for_a_member_that_it_cannot_repair(desk, how, state, command):
    member = load.s("broken").set(task_id="member", expires=-1 if how == "expired" else None)
    await to_thread(chord([member], report.s() | report.s()).apply_async)
    if how == "revoked":
        await to_thread(celery.control.revoke, "member")
    elif how == "body":
        await replace_by_discard_notice(desk)
    await desk.work(celery)
    _, found = await desk.status()
    ((flow,), (note,)) = found["flows"], found["notes"]
    assert (flow["name"], flow["held_by"]) == ("waiting.report", {"member": state})
    assert (command in note, "orbit task retry" in note) == (True, False)


async def test_a_lost_chord_is_a_problem_until_it_is_dismissed(desk, credentials):
    result = await to_thread(chord([load.s("fine"), load.s("good")], report.s()).apply_async)
    await desk.sql("DELETE FROM receiver_joins")
    await desk.sql("DELETE FROM receiver_outbox WHERE state = 'blocked'")
    await desk.work(celery)
    await desk.sql("UPDATE receiver_joins SET queue_id = %s", credentials["queue_id"])
    code, found = await desk.status()
    assert (code, [(one["state"], one["chord"]) for one in found["flows"]]) == (1, [("lost", result.parent.id)])
    assert (await desk.run("dismiss")).out == "dismissed=1\n"
    assert (await desk.status())[0] == 0


async def test_a_blocked_row_that_no_worker_checks_becomes_a_problem(desk):
    await desk.write(step.statement("fine", key="a"), step.statement("fine", key="b", after=["a"]))
    code, found = await desk.status()
    assert (code, found["flows_waiting"]) == (0, 1)
    await desk.sql("UPDATE receiver_outbox SET created_at = created_at - INTERVAL 2 MINUTE WHERE state = 'blocked'")
    assert (await desk.status())[0] == 1


@pytest.mark.long
@pytest.mark.parametrize("has_join", [True, False])
async def test_a_person_starts_one_blocked_task_and_gives_up_another(desk, has_join):
    await desk.write(
        step.statement("broken", key="a"),
        *(step.statement(key, key=key, after=["a"]) for key in ("started", "cancelled", "discarded")),
        step.statement("behind", key="behind", after=["discarded"]),
    )
    if has_join:
        await desk.work()
    await desk.write(lambda connection: step.cancel("cancelled", connection))
    (shown,) = (await desk.run("show task --key behind --json")).objects
    assert ("0 of 1" in shown["reason"], "discarded" in shown["reason"]) == (True, True)

    commands = ("retry --all", "discard --all", "retry started cancelled", "discard discarded")
    answers = [await desk.run(f"outbox {one}") for one in commands]
    assert [one.out for one in answers] == ["retried=0\n", "discarded=0\n", "retried=2\n", "discarded=1\n"], answers
    assert {("started", "SUCCEEDED"), ("cancelled", "CANCELLED")} <= set(await desk.work())
    assert [(one["key"], one["held_by"]) for one in (await desk.status())[1]["flows"]] == [
        ("behind", {"discarded": "DISCARDED"})
    ]

    await desk.write(step.statement("corrected", key="discarded", after=["started"]))
    assert await desk.work() == [("discarded", "SUCCEEDED"), ("behind", "SUCCEEDED")]


@pytest.mark.parametrize("padding", [0, 400_000])
async def test_a_chord_is_found_by_its_ids_and_can_only_be_given_up(desk, padding):
    member = load.s("broken").set(task_id="first-step") | load.s()
    result = await to_thread(chord([load.s("fine"), member], report.s("x" * padding)).apply_async)
    await desk.work(celery)
    assert (await desk.status())[1]["notes"][0].endswith("orbit task retry first-step")

    (listed,) = (await desk.run("outbox list --json")).objects
    assert ("waiting.report" in listed["reason"], "1 of 2" in listed["reason"]) == (True, True)
    for typed in (result.id, result.parent.id):
        shown = await desk.run(f"show task {typed} --json")
        assert (shown.code, shown.objects[0]["key"]) == (1, listed["key"])
    answers = [await desk.run(f"outbox {one} {listed['key']}") for one in ("retry", "discard")]
    assert [(one.code, one.out) for one in answers] == [(1, ""), (0, "discarded=1\n")]
    assert await desk.sql("SELECT state FROM receiver_joins") == [{"state": "closed"}]


@pytest.mark.long
async def test_reading_stays_bounded_with_100_000_joins(desk, receiver):
    await desk.write(step.statement("broken", key="a"), step.statement("held", key="b", after=["a"]))
    await desk.work()
    digits = "(SELECT 0 AS n" + "".join(f" UNION ALL SELECT {one}" for one in range(1, 10)) + ")"
    copies = ", ".join(f"{digits} AS {name}" for name in "vwxyz")
    key = "CONCAT('k', v.n, w.n, x.n, y.n, z.n)"
    await desk.sql(
        "INSERT INTO receiver_outbox (operation_key, queue_id, handler, request, request_bytes, request_sha256, state,"
        f" created_at, due_at) SELECT {key}, queue_id, handler, request, request_bytes, request_sha256, state,"
        f" created_at, UTC_TIMESTAMP() + INTERVAL 9 MINUTE FROM receiver_outbox, {copies} WHERE operation_key = 'b'"
    )
    await desk.sql(
        f"INSERT INTO receiver_joins ({COLUMNS}, changed_at) SELECT CONCAT('after ', {key}), {key}, queue_id, any_end,"
        f" run, size, 0, 1, 0, IF(z.n < 5, 'held', 'waiting'), changed_at FROM receiver_joins, {copies}"
    )
    async with Lane(receiver.dsns.run, name="test") as lane:

        async def rows_read():
            status = Statement("SHOW SESSION STATUS WHERE Variable_name RLIKE '^Handler_read'")
            return sum(int(value) for _, value in await lane.read(lambda tx: tx.fetch(status), budget_s=10))

        flows, before = FlowReader(lane, "0" * 32), await rows_read()
        found = await flows.overview()
        between = await rows_read()
        assert (found.waiting, len(found.held), await flows.find("nothing")) == (1000, 1000, None)
        assert 0 < between - before < 20_000
        assert await rows_read() - between < 50_000

"""What a person sees of the tasks that wait for others, and how the commands end their waiting."""

from asyncio import to_thread

import pytest
from celery import chord

from receiver.testing import run_tasks
from tests.support.receiver.library import engine_of
from tests.support.receiver.process import receiver_variables, subscribe
from tests.support.receiver.waiting_jobs import app, celery, load, report, step


class Desk:
    """A database whose tasks `run_tasks` runs, and the commands for it."""

    def __init__(self, bench, ran, variables):
        self.sql, self._dsn, self._ran, self._variables = bench.sql, bench.dsns.run, ran, variables

    async def write(self, *statements):
        def execute():
            with engine_of(self._dsn).begin() as connection:
                for one in statements:
                    one(connection) if callable(one) else connection.execute(one)

        await to_thread(execute)

    async def work(self, handler=app):
        events = await run_tasks(handler, dsn=self._dsn.render(), raise_errors=False)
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

    await desk.sql("DROP TABLE receiver_joins, receiver_members")
    code, found = await desk.status()
    assert (code, [one.endswith("receiver migrate") for one in found["problems"]]) == (1, [True])

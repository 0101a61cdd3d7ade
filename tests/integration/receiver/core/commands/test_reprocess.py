"""`receiver reprocess` takes effect once for each event and run, and never puts an old result over a new one."""

import asyncio
import signal

import pytest

from receiver.core.handler.call import Handler
from receiver.core.inbox.unchecked import UncheckedStore
from receiver.core.records.body import without_result
from receiver.testing import make_event
from tests.support.database.admin import session
from tests.support.processes.waiting import until
from tests.support.receiver.fixtures.database import NAME
from tests.support.receiver.fixtures.process import ReceiverProcess, variables_without_orbit
from tests.support.receiver.handlers.reprocess_handlers import buggy, fixed, locking
from tests.support.wire.events import QUEUE
from toxiproxy import CutBeforeCommit, DropCommitOk, MySQLProxy

RUN = "reprocess --idempotent --run fix --handler tests.support.receiver.handlers.reprocess_handlers:"


@pytest.fixture
async def store(receiver):
    await receiver.sql("CREATE TABLE orders (name VARCHAR(64) PRIMARY KEY, result TEXT)")
    await receiver.sql("CREATE TABLE calls (id SERIAL, event_id CHAR(32))")
    lane = receiver.lane()

    async def store(result, function=buggy, **members):
        event = make_event(result, queue_id=QUEUE, **members)
        await UncheckedStore(lane, consumer_name=NAME, queue_id=QUEUE, on_result=Handler(function)).apply(event)
        return event

    return store


async def orders(receiver):
    return {row["name"]: row["result"] for row in await receiver.sql("SELECT * FROM orders")}


async def calls(receiver):
    return [row["event_id"] for row in await receiver.sql("SELECT event_id FROM calls ORDER BY id")]


def process(receiver, **variables):
    return ReceiverProcess(*f"{RUN}counted".split(), variables=variables_without_orbit(receiver.dsns.run) | variables)


async def test_no_failure_follows_the_success_of_a_retry(ran, receiver, store):
    first = await store(1, key="a", state="FAILED")
    retry = await store(2, key="a", retry_of=first.task_id)
    await store(3, key="a", state="FAILED", retry_of=first.task_id)
    await receiver.sql("DELETE FROM calls")
    await ran(f"{RUN}counted", variables=variables_without_orbit(receiver.dsns.run))
    assert await calls(receiver) == [first.event_id, retry.event_id]


async def test_a_fixed_handler_repairs_what_its_bug_wrote(ran, receiver, store):
    first = await store(1, key="a", state="FAILED", task_version=9)
    retry = await store(2, key="a", retry_of=first.task_id)
    await store(0, key="a", task_id=first.task_id)  # arrives stale
    before = await store(3, key="b", state="FAILED")
    pruned = await store(4, fixed, key="b", retry_of=before.task_id)
    keyless = await store(5)
    change = "UPDATE receiver_inbox SET event = %s WHERE event_id = %s"
    await receiver.sql(change, without_result(pruned.text), pruned.event_id)
    stored = await receiver.inbox(), await receiver.views()

    variables = variables_without_orbit(receiver.dsns.run)
    commands = [RUN + name for name in ("absent", "fixed --run ?", "failing --run failed", "counted", "counted")]
    absent, unnamed, failed, done, again = await ran(*commands, variables=variables)
    assert (absent.code, unnamed.code, failed.code, done.code, again.code) == (2, 2, 1, 0, 0)
    assert "--handler" in absent.said[-1]
    assert first.event_id in failed.said[-1]
    assert "private" not in str(failed)
    assert done.out == again.out == "processed=3 stale=2 pruned=1\n"
    assert await calls(receiver) == [first.event_id, retry.event_id, keyless.event_id]
    assert await orders(receiver) == {"a": "2", "b": "4", keyless.task_id: "5"}
    assert (await receiver.inbox(), await receiver.views()) == stored

    await receiver.sql(change, "damaged", retry.event_id)
    (refused,) = await ran(f"{RUN}counted --run other", variables=variables)
    assert refused.code == 1
    assert retry.event_id in refused.said[-1]


async def test_a_run_waits_for_a_handlers_lock(ran, receiver, store):
    await store(1, locking, key="a")
    await receiver.sql("DELETE FROM orders")
    async with session(receiver.dsns.admin) as holder:
        await holder.sql("SET TRANSACTION ISOLATION LEVEL READ COMMITTED")  # so that it locks no gap
        await holder.sql("BEGIN")
        await holder.sql("SELECT 1 FROM receiver_state WHERE name LIKE 'lock:%' FOR UPDATE")
        running = asyncio.create_task(ran(f"{RUN}locking", variables=variables_without_orbit(receiver.dsns.run)))
        await receiver.until_waiting(1)
        assert await orders(receiver) == {}
        await holder.sql("COMMIT")
    await running
    assert await orders(receiver) == {"a": "1"}


async def test_keys_have_their_turn_as_they_were_stored_but_a_run_of_an_earlier_release_goes_on_by_name(
    ran, receiver, store
):
    events = {number: (await store(number, key=f"count-{number}")).event_id for number in range(1, 13)}
    variables = variables_without_orbit(receiver.dsns.run)
    await ran(f"{RUN}counted", variables=variables)
    assert await calls(receiver) == list(events.values())

    await receiver.sql("DELETE FROM calls")
    await receiver.sql(
        "UPDATE receiver_state SET value = JSON_OBJECT('begun', value->>'$.begun', 'after', 'key count-12',"
        " 'finished', FALSE, 'processed', 4, 'stale', 0, 'pruned', 0) WHERE name = 'reprocess:fix'"
    )
    (answer,) = await ran(f"{RUN}counted", variables=variables)
    assert (answer.out, await calls(receiver)) == ("processed=12 stale=0 pruned=0\n", list(events.values())[1:9])


@pytest.mark.long
async def test_after_a_kill_two_processes_finish_the_run_together(receiver, store, tmp_path):
    events = [(await store(number, key=f"k{number:02}")).event_id for number in range(60)]
    gate = tmp_path / "gate"
    async with process(receiver, GATE=str(gate), GATE_AT="30") as killed:
        await until(gate.exists)
        killed.send(signal.SIGKILL)
        assert (await killed.ended())[0] == -signal.SIGKILL
    assert 0 < len(await calls(receiver)) <= 30
    gate.unlink()
    async with process(receiver, GATE=str(gate), GATE_AT="30") as one:
        await until(gate.exists)
        async with process(receiver) as other:
            await receiver.until_waiting(1)
            gate.unlink()
            assert await one.ended() == await other.ended() == (0, "processed=60 stale=0 pruned=0\n")
    assert await calls(receiver) == events


@pytest.mark.parametrize(
    ("fault", "call"), [(DropCommitOk(nth=2), 1), (CutBeforeCommit(nth=2), 2)], ids=["ok", "commit"]
)
async def test_a_lost_commit_is_settled(ran, receiver, store, fault, call):
    event = await store(1, key="a")
    async with MySQLProxy(*receiver.dsns.run.hosts[0]) as proxy:
        armed = proxy.arm(fault)
        variables = variables_without_orbit(receiver.dsns.run.with_host("127.0.0.1", proxy.port))
        (answer,) = await ran(f"{RUN}counted", variables=variables)

    assert armed.fired
    assert answer[:2] == (0, "processed=1 stale=0 pruned=0\n")
    # A call that was rolled back has used up an id.
    assert await receiver.sql("SELECT * FROM calls") == [{"id": call, "event_id": event.event_id}]


@pytest.mark.parametrize("newer", ["version", "retry", "retry of a retry", "version with the first key"])
async def test_what_a_receiver_writes_during_the_call_stays(ran, receiver, store, tmp_path, newer):
    old = await store(1, state="FAILED", key=None if "first key" in newer else 'a\\/"b')
    key = old.key or old.task_id
    members = {"retry": {"retry_of": old.task_id}, "retry of a retry": {"retry_of": "f" * 32}}.get(
        newer, {"task_id": old.task_id, "task_version": 2}
    )
    gate = tmp_path / "gate"
    variables = variables_without_orbit(receiver.dsns.run) | {"GATE": str(gate), "GATE_AT": "1"}
    async with asyncio.TaskGroup() as group:
        run = group.create_task(ran(f"{RUN}counted", variables=variables))
        await until(gate.exists)
        new = await store({"key": "x", "task_id": "y"}, fixed, key=key, **members)
        await store(3, fixed, key="later")
        gate.unlink()
        (answer,) = await run
    assert (answer.code, answer.said) == (0, [])
    assert await orders(receiver) == {key: new.result, "later": "3"}
    assert await calls(receiver) == ([old.event_id, new.event_id] if old.key else [])


async def test_with_a_batch_size_of_1_each_result_commits_alone(ran, receiver, store):
    events = [await store(number) for number in range(6)]
    await receiver.sql(f"ALTER TABLE calls ADD CHECK (event_id <> '{events[-1].event_id}')")
    variables = variables_without_orbit(receiver.dsns.run) | {"RECEIVER_BATCH_SIZE": "1"}
    (failed,) = await ran(f"{RUN}counted", variables=variables)
    assert failed.code == 1
    assert await calls(receiver) == [event.event_id for event in events[:-1]]


async def test_a_huge_exception_is_printed_without_its_middle(ran, receiver, store):
    await store(1)
    variables = variables_without_orbit(receiver.dsns.run) | {"ORBIT_LOG_TRACEBACKS": "1"}
    answer = await ran.one(*f"{RUN}long_winded".split(), variables=variables)
    assert (answer.code, {"ValueError: first", "last"} <= set(answer.said)) == (1, True)
    assert len(answer.said) < 10_000


@pytest.mark.parametrize(
    "options",
    [
        "",
        *(
            pytest.param(options, marks=pytest.mark.long)
            for options in (
                "--idempotent --rebuild orders",
                "--rebuild orders --since 1h",
                "--idempotent --since 1h --until 2h",
                "--idempotent --abandon",
            )
        ),
    ],
)
async def test_nothing_is_written_without_one_clear_mode(ran, receiver, store, options):
    await store(1)
    command = f"{RUN}counted".replace("--idempotent", options)
    (answer,) = await ran(command, variables=variables_without_orbit(receiver.dsns.run))
    assert (answer.code, await calls(receiver)) == (2, [])


async def test_a_choice_takes_its_results_and_the_later_ones_of_their_keys(ran, receiver, store):
    async def stored_at(day, **members):
        event = await store(day, **{"handler": "pay"} | members)
        change = "UPDATE receiver_inbox SET accepted_at = %s WHERE event_id = %s"
        await receiver.sql(change, f"2020-01-0{day}", event.event_id)
        return event

    earlier = await stored_at(1, key="a", state="FAILED")
    chosen = await stored_at(2, key="a", state="FAILED", retry_of=earlier.task_id)
    later = await stored_at(4, key="a", retry_of=chosen.task_id)
    await stored_at(2, key="b", handler="ship")
    await stored_at(3, key="c")
    variables = variables_without_orbit(receiver.dsns.run)
    command = f"{RUN}counted --type pay --since 2020-01-02 --until 2020-01-03"
    before = await receiver.sql("SELECT * FROM receiver_state")

    (counted,) = await ran(f"{command} --dry-run", variables=variables)
    assert counted[:2] == (0, "would_process=2 stale=0 pruned=0\n")
    assert (await calls(receiver), await receiver.sql("SELECT * FROM receiver_state")) == ([], before)
    (done,) = await ran(command, variables=variables)
    assert done[:2] == (0, "processed=2 stale=0 pruned=0\n")
    assert await calls(receiver) == [chosen.event_id, later.event_id]


async def test_a_run_only_goes_on_with_its_own_options(ran, receiver, store):
    events = [await store(number, handler="pay") for number in range(2)]
    await receiver.sql(f"ALTER TABLE calls ADD CONSTRAINT bug CHECK (event_id <> '{events[1].event_id}')")
    variables = variables_without_orbit(receiver.dsns.run) | {"RECEIVER_BATCH_SIZE": "1"}
    assert (await ran(f"{RUN}counted --type pay --since 1h", variables=variables))[0].code == 1
    await receiver.sql("ALTER TABLE calls DROP CONSTRAINT bug")

    for refused in await ran(f"{RUN}counted --since 1h", f"{RUN}fixed --type pay --since 1h", variables=variables):
        assert (refused.code, await calls(receiver)) == (1, [events[0].event_id])
    (done,) = await ran(refused.said[-1].rpartition(": receiver ")[2], variables=variables)
    assert (done.code, await calls(receiver)) == (0, [event.event_id for event in events])

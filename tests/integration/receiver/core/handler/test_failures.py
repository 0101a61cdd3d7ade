"""A handler's failure belongs to its event: the others are stored at their first attempt."""

import asyncio
import random
import signal
from contextlib import AsyncExitStack, asynccontextmanager

import pytest

from orbit.mysql.errors import Kind, NotCommitted
from orbit.mysql.pool import LanePool
from orbit.protocol.limits import Limits
from receiver.core.consume.path import MAX_IN_FLIGHT_UNBATCHED
from receiver.core.handler.call import Handler
from receiver.core.inbox.outcome import HandlerFailed
from receiver.core.inbox.unchecked import UncheckedStore
from tests.support.database.admin import session, sql
from tests.support.platform.nodes import running_node
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.database import NAME
from tests.support.receiver.fixtures.process import (
    ReceiverProcess,
    cancelled_task,
    deliveries,
    message,
    outcome,
    receiver_variables,
    subscribe,
    until_deliveries,
)
from tests.support.receiver.handlers import misbehaving_handler, shop_handler
from tests.support.timeouts import time_out, timing_out
from tests.support.wire.events import QUEUE, an_event
from toxiproxy import MySQLProxy

CAUSES = {
    "raises": "KeyError",
    "foreign key": "1452",
    "signal": "1644",
    "refused": "NotAllowed",
    "hangs": "TimeoutError",
    "hangs in SQL": "TimeoutError",
}


class Shop:
    """An application with the misbehaving handler, and its subscription."""

    def __init__(self, database, api, platform, variables, ran):
        self.ran = ran
        self.sql, self.api, self.platform, self.variables = database.sql, api, platform, variables
        self.dsn, self.subscription_id = database.dsns.admin, variables["ORBIT_SUBSCRIPTION_ID"]

    async def until(self, condition, within_s=90):
        return await until_deliveries(self.platform, self.subscription_id, condition, within_s=within_s)

    async def counted(self):
        return {row["task_id"]: row["results"] for row in await self.sql("SELECT * FROM orders")}

    async def skip_short_delays(self):
        """Let the next attempt of all results so far be the eighth. If it fails, they wait for four hours."""
        await sql(self.platform, "UPDATE deliveries SET attempts = 7 WHERE subscription_id = %s", self.subscription_id)

    async def results(self, count, mood=None):
        tasks = []
        while left := count - len(tasks):
            tasks += await asyncio.gather(*(cancelled_task(self.api) for _ in range(min(left, 10))))
        if mood:
            await self.set(dict.fromkeys(tasks, mood))
        return tasks

    async def set(self, moods):
        values = [value for pair in moods.items() for value in pair]
        await self.sql("INSERT INTO moods VALUES " + ", ".join(["(%s, %s)"] * len(moods)), *values)

    def consuming(self):
        return ReceiverProcess("consume", variables=self.variables)

    async def stored_at_first_attempt(self, process, tasks):
        tasks = set(tasks)
        await process.logged(outcome("applied"), count=len(tasks), within_s=90)
        rows = await self.until(lambda rows: {row["task_id"] for row in rows if row["state"] == "ACKED"} == tasks)
        assert {row["attempts"] for row in rows if row["task_id"] in tasks} == {1}
        assert await self.counted() == dict.fromkeys(tasks, 1)
        assert not list(filter(message("database unavailable"), process.log))

    async def quarantine(self, at_least):
        """The refused events. They are written in the background, after their lines in the log."""
        await eventually(lambda: self.sql("SELECT 1 FROM receiver_quarantine"), lambda rows: len(rows) >= at_least)
        return await self.run("quarantine list")

    async def run(self, command):
        (done,) = await self.ran(f"{command} --json", variables=self.variables)
        return done.objects


@pytest.fixture
async def tables(receiver):
    for statement in misbehaving_handler.TABLES:
        await receiver.sql(statement)
    return receiver


@pytest.fixture
async def shop(tables, tmp_path, node, credentials, api, platform_dsn, ran):
    variables = receiver_variables(
        tmp_path,
        url=node.base_url,
        credentials=credentials,
        dsn=tables.dsns.admin,
        subscription_id=await subscribe(api, window=1000),
    )
    return Shop(
        tables, api, platform_dsn, variables | {"RECEIVER_HANDLER": f"{misbehaving_handler.__name__}:on_result"}, ran
    )


@asynccontextmanager
async def store_with(dsn, handler):
    lanes = LanePool(dsn, 4, name="test")
    async with lanes:
        yield UncheckedStore(lanes, consumer_name=NAME, queue_id=QUEUE, on_result=Handler(handler))


@pytest.mark.long
async def test_a_broken_foreign_key_is_one_events_problem_until_that_is_stored(shop):
    good = await shop.results(10)
    (bad,) = await shop.results(1, "foreign key")
    good += await shop.results(70)
    async with shop.consuming() as process:
        await shop.stored_at_first_attempt(process, good)
        (entry,) = await shop.quarantine(1)
        process.send(signal.SIGTERM)  # if it were killed, Orbit could keep the result leased to it, with its cause
        await process.ended()
    assert (entry["task_id"], entry["reason"]) == (bad, "handler_failed")
    (status,) = await shop.run("status")
    assert (status["quarantined"], len(status["problems"])) == (1, 1)

    await shop.sql("INSERT INTO counters VALUES (7, 0)")
    forgotten = {name: value for name, value in shop.variables.items() if name != "RECEIVER_HANDLER"}
    (refused,) = await shop.ran("quarantine retry --all", variables=forgotten)
    assert refused.code != 0
    assert "RECEIVER_HANDLER" in refused.said[-1]
    await shop.run("quarantine retry --all")
    assert (await shop.run("status"))[0]["problems"] == []
    assert await shop.sql("SELECT * FROM items") == [{"counter": 7}]


@pytest.mark.long
@pytest.mark.timeout(480)
@pytest.mark.parametrize(
    ("bad", "window"), [(20, 4), (MAX_IN_FLIGHT_UNBATCHED + 1, 1000)], ids=["the window", "the receiver"]
)
async def test_good_events_pass_more_failing_ones_than_fit_into(shop, bad, window):
    await shop.api.http.put(f"/v1/subscriptions/{shop.subscription_id}/window", json={"window": window})
    failing = await shop.results(bad, "raises")
    await shop.skip_short_delays()
    async with shop.consuming() as process:
        await process.logged(message("handler fails for every event"))
        await shop.until(lambda rows: all(row["cause"] for row in rows))
        # Older events go first, so all failing ones come again in front of the good ones.
        (redelivered,) = await shop.ran("quarantine redeliver", variables=shop.variables)
        assert redelivered.out == f"waiting={bad} expired=0\n"
        await shop.stored_at_first_attempt(process, await shop.results(20))
        await shop.until(lambda rows: sum(row["epoch"] > 1 for row in rows) >= bad)
        await process.logged(message("handler works again"))
        assert {entry["task_id"] for entry in await shop.quarantine(bad)} == set(failing)


@pytest.mark.long
async def test_in_any_order_results_with_locked_rows_step_aside_and_lose_no_attempt(shop):
    shop.variables["RECEIVER_ACCEPT_ANY_ORDER"] = "1"
    shop.variables["RECEIVER_HANDLER"] = f"{shop_handler.__name__}:on_result"
    first = await shop.results(1)
    locked = await shop.results(4)
    values = ", ".join(f"('{task}', 'new', 0)" for task in locked)
    await shop.sql(f"INSERT INTO orders (task_id, state, results) VALUES {values}")
    async with session(shop.dsn) as batch_job, AsyncExitStack() as stack:
        await batch_job.sql("BEGIN")
        for task in locked:  # by key, so that no gap is locked
            await batch_job.sql("UPDATE orders SET state = 'busy' WHERE task_id = %s", task)
        others = await shop.results(10)
        process = await stack.enter_async_context(shop.consuming())
        await process.logged(outcome("applied"), count=len(first + others))
        rows = await shop.until(lambda rows: all(row["state"] == "ACKED" or row["epoch"] > 1 for row in rows))
        assert {row["task_id"] for row in rows if row["state"] == "ACKED"} <= {*first, *others}
        await batch_job.sql("COMMIT")
        await shop.stored_at_first_attempt(process, first + locked + others)


async def test_a_result_that_fails_once_is_stored_by_its_next_attempt_and_leaves_no_problem(shop):
    (task,) = await shop.results(1, "fails once")
    async with shop.consuming() as process:
        await process.logged(outcome("applied"))
        (row,) = await shop.until(lambda rows: rows[0]["state"] == "ACKED")
    assert (row["attempts"], await shop.sql("SELECT task_id, results FROM orders")) == (
        2,
        [{"task_id": task, "results": 1}],
    )
    assert (await shop.run("status"))[0]["problems"] == []


@pytest.mark.long
async def test_a_slow_handler_loses_no_attempt(shop):
    tasks = await shop.results(1, "very slow") + await shop.results(100, "slow")
    async with shop.consuming() as process:
        await shop.stored_at_first_attempt(process, tasks)


@pytest.mark.long
async def test_events_that_get_no_turn_within_their_lease_or_before_a_stop_are_given_back(shop):
    await shop.results(20, "slow on a hot row")
    async with running_node(shop.platform, limits=Limits(delivery_lease_s=8.0)) as node:
        shop.variables["ORBIT_URL"] = node.base_url
        async with shop.consuming() as process:
            await process.logged(outcome("applied"), count=8)
            process.send(signal.SIGTERM)
            assert await process.ended() == (0, "")
    rows = await deliveries(shop.platform, shop.variables["ORBIT_SUBSCRIPTION_ID"])
    # One that has waited for the row is listed as LEASED until its delay is over.
    assert {(row["state"] == "ACKED", row["attempts"]) for row in rows} == {(True, 1), (False, 0)}, process.log
    (stopped,) = await process.logged(message("stopped"))
    assert 0 < stopped["released"] == stopped["received"] - stopped["acknowledged"]


@pytest.mark.long
async def test_of_more_results_than_the_receiver_holds_three_percent_fail_in_mixed_ways(shop):
    tasks = await shop.results(400)
    assert len(tasks) > MAX_IN_FLIGHT_UNBATCHED
    moods = list(CAUSES) * 2
    bad = dict(zip(random.Random(1).sample(tasks, len(moods)), moods, strict=True))
    await shop.set(bad)
    async with shop.consuming() as process:
        await shop.stored_at_first_attempt(process, set(tasks) - bad.keys())
        for task, mood in bad.items():
            line, *_ = await process.logged(lambda line, task=task: line.get("task_id") == task)
            assert line["outcome"] == "handler_failed"
            assert CAUSES[mood] in line["reason"]
            assert f"{misbehaving_handler.__file__}:" in line["reason"]
        assert {entry["task_id"] for entry in await shop.quarantine(len(bad))} == bad.keys()
    assert "secret" not in f"{process.log} {process.noise} {await shop.sql('SELECT detail FROM receiver_quarantine')}"


@pytest.mark.long
async def test_a_handler_that_fails_for_every_event_is_reported(shop):
    shop.variables["RECEIVER_HTTP"] = "127.0.0.1:0"
    await shop.sql("RENAME TABLE orders TO hidden")
    await shop.results(3)
    async with shop.consuming() as process:
        await process.logged(message("handler fails for every event"))
        await shop.until(lambda rows: all(row["cause"] for row in rows))
        await shop.quarantine(3)
        (monitoring,) = await process.logged(message("monitoring"))
        (status,) = await shop.run(f"status --http {monitoring['address']}")
    (problem,) = [one for one in status["problems"] if "3 new events in a row" in one]
    assert f"1146 at {shop_handler.__file__}:" in problem
    assert "is missing" in problem


async def test_a_database_that_goes_dark_in_the_handler_is_not_its_failure(receiver, monkeypatch):
    monkeypatch.setattr(
        "receiver.core.inbox.calls.run.COMMIT_RESERVE_S", 200
    )  # leaves 400 s to the handler, unlike any other limit
    dark = asyncio.Event()
    async with MySQLProxy(*receiver.dsns.run.hosts[0]) as proxy:

        async def unlucky(transaction, _):
            await transaction.fetch("SELECT 1")
            proxy.dark = True
            dark.set()
            await transaction.fetch("SELECT 2")

        through = receiver.dsns.run.with_host("127.0.0.1", proxy.port)
        async with store_with(through, unlucky) as store, timing_out(400, after=dark):
            with pytest.raises(NotCommitted) as failure:
                await store.apply(an_event(1), budget_s=600)
    assert failure.value.kind is Kind.RECONNECT


@pytest.mark.oceanbase
async def test_a_cancelled_statement_keeps_no_locks_also_with_the_least_privileges(receiver):
    statements = ["SELECT 1", misbehaving_handler.STATEMENTS["hangs in SQL"]]

    async def impatient(transaction, _):
        await asyncio.wait_for(transaction.fetch(statements.pop()), 77)

    def hangs(sessions):
        return any(receiver.dsns.run.user in str(one) and "SLEEP(" in str(one) for one in sessions)

    async with store_with(receiver.dsns.run, impatient) as store:
        applying = asyncio.create_task(store.apply(an_event(1), budget_s=600))
        await eventually(lambda: receiver.sql("SHOW FULL PROCESSLIST"), hangs)
        await time_out(77)
        with pytest.raises(HandlerFailed):
            await applying
        assert (await store.apply(an_event(1))).applied

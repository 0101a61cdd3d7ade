"""The fixture `flows`: a test plays the relay and Orbit, and so decides when each result and each check commits."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from orbit.protocol.json.values import new_id
from receiver import App
from receiver.flows.checks import JoinChecker
from receiver.handler.call import Handler
from receiver.inbox.store import Store
from receiver.settings import DEFAULT_NAME
from receiver.testing import make_event
from receiver.testing.results import QUEUE_ID
from tests.support.processes.waiting import DEADLINE_S
from tests.support.receiver.bench import PATIENT
from tests.support.receiver.library import engine_of

app = App()


@app.task("joins.step")
def step(word: str = "") -> str:
    return word


def task(key, *after, **options):
    """Return the INSERT of a task that waits for these keys."""
    return step.statement(key=key, after=after, queue_id=QUEUE_ID, **options)


class Pause:
    """Stands in for a lane, and stops its next transaction that writes just before the COMMIT, with all its locks."""

    def __init__(self, lane):
        self._lane = lane
        self.read = lane.read
        self.reached, self.go_on = asyncio.Event(), asyncio.Event()

    async def run(self, work, *, budget_s):
        async def paused(tx):
            value = await work(tx)
            tx.before_commit(self._wait)
            return value

        return await self._lane.run(paused, budget_s=4 * DEADLINE_S)

    async def _wait(self):
        self.reached.set()
        await self.go_on.wait()


class Flows:
    """One receiver's database. Each call has its own connection unless it gets a `lane`."""

    def __init__(self, bench):
        self.bench, self.sql = bench, bench.sql
        self._engine = engine_of(bench.dsns.run)

    def lane(self):
        return self.bench.lane(times=PATIENT)

    async def commit(self, *steps):
        async with self.application(*steps):
            pass

    @asynccontextmanager
    async def application(self, *steps, isolation="REPEATABLE READ"):
        """Execute statements or call functions in a transaction, which commits at the end. Yield a way to do more."""
        connection = await asyncio.to_thread(
            lambda: self._engine.connect().execution_options(isolation_level=isolation)
        )

        def execute(*steps):
            return [one(connection) if callable(one) else connection.execute(one) for one in steps]

        try:
            await asyncio.to_thread(execute, *steps)
            yield lambda *more: asyncio.to_thread(execute, *more)
            await asyncio.to_thread(connection.commit)
        finally:
            await asyncio.to_thread(connection.close)

    async def result(self, key):
        async with self.application() as execute:
            return (await execute(lambda connection: step.result(key, connection)))[0]

    async def submit(self, key):
        """Note a task as the relay does, and return its id."""
        task_id = new_id()
        await self.sql(
            "UPDATE receiver_outbox SET state = 'submitted', task_id = %s WHERE operation_key = %s", task_id, key
        )
        return task_id

    async def event(self, key, state="SUCCEEDED", **members):
        """Return a result of the task with this key, which is submitted first unless it has a `task_id`."""
        members = {"task_id": members.get("task_id") or await self.submit(key), "handler": step.name} | members
        return make_event(key if state == "SUCCEEDED" else None, state=state, key=key, **members)

    async def store(self, event, *, lane=None, handler=app):
        on_result = handler if isinstance(handler, Handler) else Handler(handler, reader=DEFAULT_NAME)
        store = Store(lane or self.lane(), consumer_name=DEFAULT_NAME, queue_id=QUEUE_ID, on_result=on_result)
        return await store.apply(event, budget_s=DEADLINE_S)

    async def end(self, key, state="SUCCEEDED", **members):
        await self.store(event := await self.event(key, state, **members))
        return event

    def checks(self, lane=None):
        return JoinChecker(lane or self.lane(), QUEUE_ID, lambda: [DEFAULT_NAME])

    async def check(self):
        """Let the time of each row's check come, and check them."""
        await self.sql(
            "UPDATE receiver_outbox SET due_at = UTC_TIMESTAMP(6) WHERE state = 'blocked'"
            " AND due_at < UTC_TIMESTAMP() + INTERVAL 1 DAY"
        )
        await self.checks().check_due()

    async def postpone_checks(self):
        await self.sql(
            "UPDATE receiver_outbox SET due_at = UTC_TIMESTAMP() + INTERVAL 10 MINUTE WHERE state = 'blocked'"
        )

    async def joined(self, *statements):
        """Write tasks and make their joins. No further check is due."""
        await self.commit(*statements)
        await self.check()
        await self.postpone_checks()

    @asynccontextmanager
    async def before_commit(self, call):
        """Keep `call(lane)` just before its COMMIT until the context ends."""
        pause = Pause(self.lane())
        async with asyncio.TaskGroup() as group:
            group.create_task(call(pause))
            await asyncio.wait_for(pause.reached.wait(), DEADLINE_S)
            try:
                yield group
            finally:
                pause.go_on.set()

    async def state(self, key):
        """Return the states of a task's row and of its join."""
        (row,) = await self.sql(
            "SELECT o.state AS of_row, j.state AS of_join FROM receiver_outbox AS o"
            " LEFT JOIN receiver_joins AS j ON j.operation_key = o.operation_key WHERE o.operation_key = %s",
            key,
        )
        return row["of_row"], row["of_join"]


@pytest.fixture
def flows(receiver):
    return Flows(receiver)


WAITS, HELD, RELEASED = ("blocked", "waiting"), ("blocked", "held"), ("waiting", "released")
"""Values of `Flows.state`."""

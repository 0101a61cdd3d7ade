"""The same scripts run on the simulation's models, and on MySQL with a real lane and handler."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest

from orbit.error_numbers import LOCK_WAIT_TIMEOUT
from orbit.mysql.errors import CommitUnconfirmed, DatabaseError, NotCommitted
from receiver import Router
from receiver.core.handler.call import Handler
from receiver.core.inbox.calls.run import HandlerCalls
from receiver.core.inbox.outcome import HandlerFailed
from receiver.core.inbox.unchecked import UncheckedStore
from tests.support.database.admin import session
from tests.support.database.lanes import PATIENT
from tests.support.receiver.fixtures.database import NAME
from tests.support.simulation.clock import SimulatedLoop, now
from tests.support.simulation.database import Database, Session
from tests.support.simulation.handler import Functions
from tests.support.simulation.history import History
from tests.support.simulation.lanes import Lanes
from tests.support.simulation.scenario import Fault, Flaw, Function, Result, Scenario, Style, Trouble
from tests.support.simulation.statements import CHECK_VIOLATED
from tests.support.simulation.subscription import event_of
from tests.support.timeouts import timing_out_if_silent
from tests.support.wire.events import QUEUE
from toxiproxy.common.faults import CutBeforeCommit, DropCommitOk, HoldCommit
from toxiproxy.mysql.proxy import MySQLProxy

FUNCTIONS = [Function(str(style), style) for style in Style]
ROW = 1


class Side:
    def __init__(self, lane, on_result, results):
        self._store = UncheckedStore(lane, consumer_name=NAME, queue_id=QUEUE, on_result=on_result)
        self._results = results

    async def store(self, *results):
        """Return the outcomes of one transaction, or its error's class and number, and the tasks under suspicion."""
        self._results.update((result.event_id, result) for result in results)
        calls = HandlerCalls(self._store.on_result, deadline := now() + 100)
        try:
            verdicts = await self._store.apply_batch(list(map(event_of, results)), deadline, calls)
        except (DatabaseError, HandlerFailed) as error:
            return type(error), error.errno, [int(event.task_id) for event in calls.current]
        return [verdict.outcome for verdict in verdicts]


class Model(Side):
    def __init__(self):
        self._history = History(Scenario([]))
        self._database = Database(self._history)
        super().__init__(Lanes(self._database, "model"), Functions(self._history), self._history.results)

    @asynccontextmanager
    async def fault(self, trouble):
        self._history.scenario = Scenario([], [Fault(trouble, now(), lasts_s=60)])
        yield
        await asyncio.sleep(60)

    @asynccontextmanager
    async def locked_row(self):
        application = Session(self._database, "application")
        await application.lock(("shared", ROW))
        yield
        application.kill()

    async def effects(self):
        return sorted((task, version) for task, versions in self._database.effects.items() for version in versions)


class Real(Side):
    def __init__(self, receiver, proxy):
        self._receiver, self._proxy = receiver, proxy
        router = Router()

        @router.on("plain")
        async def plain(transaction, event):
            for statement in self._statements(event):
                await transaction.execute(statement)

        @router.on("batch", batch=True)
        async def batch(transaction, events):
            for event in events:
                await plain(transaction, event)

        @router.on("queueing")
        async def queueing(transaction, event):
            for statement in self._statements(event):
                transaction.execute_later(statement)

        dsn = receiver.dsns.admin.with_host("127.0.0.1", proxy.port)
        super().__init__(receiver.lane(dsn, times=replace(PATIENT, row_lock_s=1)), Handler(router), {})

    def _statements(self, event):
        result = self._results[event.event_id]
        yield from (f"UPDATE shared SET total = total + 1 WHERE id = {row}" for row in result.rows)
        yield f"INSERT INTO effects VALUES ({result.task}, {0 if result.flaw else result.version})"

    @asynccontextmanager
    async def fault(self, trouble):
        release = asyncio.Event()
        faults = {
            Trouble.COMMIT_LOST: CutBeforeCommit(),
            Trouble.COMMIT_ANSWER_LOST: DropCommitOk(),
            Trouble.COMMIT_LATE: HoldCommit(release),
        }
        armed = self._proxy.arm(faults[trouble])
        async with timing_out_if_silent(PATIENT.commit_s, armed):
            yield
        assert armed.fired
        release.set()
        await self._receiver.sql("SELECT * FROM effects FOR UPDATE")  # waits for the old session

    @asynccontextmanager
    async def locked_row(self):
        async with session(self._receiver.dsns.admin) as application:
            await application.sql("BEGIN")
            await application.sql("SELECT * FROM shared FOR UPDATE")
            yield
            await application.sql("ROLLBACK")

    async def effects(self):
        return sorted((row["task"], row["version"]) for row in await self._receiver.sql("SELECT * FROM effects"))


async def duplicates_and_versions(side):
    review, success = Result(1, version=2, state="NEEDS_REVIEW"), Result(2)
    assert await side.store(review, success) == ["applied", "applied"]
    assert await side.store(Result(1), success, Result(3)) == ["stale", "duplicate", "applied"]
    assert await side.store(Result(1, version=3), Result(2, version=2)) == ["applied", "applied"]
    assert await side.effects() == [(1, 2), (1, 3), (2, 1), (3, 1)]


async def failing_statement(side):
    for function in FUNCTIONS:
        results = Result(1, function), Result(2, function, flaw=Flaw.STATEMENT_FAILS), Result(3, function)
        assert await side.store(*results) == (HandlerFailed, CHECK_VIOLATED, [1, 2, 3] if function.batch else [2])
    assert await side.effects() == []


async def locked_row(side):
    async with side.locked_row():
        for function in FUNCTIONS:
            results = Result(1, function), Result(2, function, rows=[ROW]), Result(3)
            assert await side.store(*results) == (NotCommitted, LOCK_WAIT_TIMEOUT, [1, 2] if function.batch else [2])
    assert await side.store(*results) == ["applied"] * 3


async def lost_commits(side):
    for task, trouble, outcome in (1, Trouble.COMMIT_LOST, "applied"), (2, Trouble.COMMIT_ANSWER_LOST, "duplicate"):
        async with side.fault(trouble):
            assert await side.store(Result(task)) == (CommitUnconfirmed, 2013, [])
        assert await side.store(Result(task)) == [outcome]
    assert await side.effects() == [(1, 1), (2, 1)]


async def late_commit(side):
    async with side.fault(Trouble.COMMIT_LATE):
        assert (await side.store(Result(1)))[0] is CommitUnconfirmed
        assert await side.store(Result(1)) == (NotCommitted, LOCK_WAIT_TIMEOUT, [])
    assert await side.store(Result(1)) == ["duplicate"]
    assert await side.effects() == [(1, 1)]


pytestmark = pytest.mark.parametrize(
    "script", [duplicates_and_versions, failing_statement, locked_row, lost_commits, late_commit]
)


def test_on_the_model(script):
    with asyncio.Runner(loop_factory=SimulatedLoop) as runner:
        runner.run(script(Model()))


async def test_on_mysql(receiver, script):
    await receiver.sql("CREATE TABLE effects (task INT, version INT CHECK (version > 0))")
    await receiver.sql("CREATE TABLE shared (id INT PRIMARY KEY, total INT)")
    await receiver.sql("INSERT INTO shared VALUES (%s, 0)", ROW)
    async with MySQLProxy(*receiver.dsns.admin.hosts[0]) as proxy:
        await script(Real(receiver, proxy))

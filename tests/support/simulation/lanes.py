"""Models of `LanePool` and `Transaction`, with the network between them and the database, and its faults."""

import asyncio
import math
from contextlib import suppress
from types import SimpleNamespace

from orbit.error_numbers import DEADLOCK, DUPLICATE_KEY
from orbit.mysql.errors import (
    BUDGET_SPENT,
    CommitUnconfirmed,
    DuplicateKey,
    Kind,
    NotCommitted,
    Stage,
    StatementFailed,
    classify,
    keeps_connection,
)
from orbit.mysql.lane import _verdict
from orbit.mysql.times import DEFAULT_TIMES
from orbit.mysql.transaction import CANCELLED
from tests.support.simulation.clock import later, now
from tests.support.simulation.database import ServerError, Session
from tests.support.simulation.scenario import Trouble
from tests.support.simulation.statements import interpret

TABLE_FULL = 1114
CANNOT_CONNECT = 2003
CONNECTION_LOST = 2013
ROUND_TRIPS_TO_CONNECT = 5


class Lanes:
    """A pool that always has a free lane."""

    def __init__(self, database, name):
        self._database, self._history, self._name = database, database.history, name
        self._idle_connections = 0

    async def read(self, work, *, budget_s):
        return await self.run(work, budget_s=budget_s, writes=False)

    async def run(self, work, *, budget_s, writes=True):
        deadline = now() + budget_s
        await self._connect(budget_s)
        transaction = Transaction(Session(self._database, self._name), writes)
        try:
            try:
                async with asyncio.timeout_at(deadline) as limit:
                    transaction.limit = limit
                    value = await work(transaction)
            except Exception as error:  # noqa: BLE001 - as in a lane
                self._history.note(transaction.session.name, "fails:", repr(error))
                await transaction.roll_back()
                raise _verdict(error, transaction.failure, expired=limit.expired()) from None
            if writes:
                await transaction.commit(min(limit.when() - now(), DEFAULT_TIMES.commit_s))
            return value
        finally:
            self._idle_connections += transaction.is_connected
            transaction.drop()

    async def _connect(self, budget_s):
        if budget_s <= 0:
            raise NotCommitted(None, Kind.RETRY, Stage.OPENING, BUDGET_SPENT)
        round_trip_s = self._history.scenario.round_trip_s
        if self._history.strikes(Trouble.DATABASE_DOWN, self._name):
            self._idle_connections, self._database.failed_at = 0, now()
            await asyncio.sleep(round_trip_s)
            raise NotCommitted(CANNOT_CONNECT, Kind.RECONNECT, Stage.OPENING)
        if self._idle_connections:
            self._idle_connections -= 1
            return
        needed_s, limit_s = ROUND_TRIPS_TO_CONNECT * round_trip_s, min(budget_s, DEFAULT_TIMES.connect_s)
        if self._history.strikes(Trouble.DATABASE_SILENT, self._name):
            needed_s, self._database.failed_at = math.inf, now()
        await asyncio.sleep(min(needed_s, limit_s))
        if needed_s >= limit_s:
            raise NotCommitted(None, Kind.RECONNECT, Stage.OPENING)


class Transaction:
    is_oceanbase = False
    dsn = SimpleNamespace(database="simulated")

    def __init__(self, session, writes):
        self.session = session
        self.connection_id = session.id
        self.failure = None
        self.is_connected = True
        self.pipeline = self.limit = None
        self._writes = writes
        self._database, self._history = session.database, session.database.history
        self._one_way_s = self._history.scenario.round_trip_s / 2 * self._history.random.uniform(0.9, 1.1)
        self._is_silent = False
        self._answers_at = []

    @property
    def answered(self):
        """How many statements of the last round trip are known to have succeeded."""
        return sum(at <= now() for at in self._answers_at)

    def doom(self, failure):
        self.failure = self.failure or failure
        return failure

    async def identity(self):
        return self.connection_id, "server"

    async def fetch(self, statement, parameters=None, *, report_duplicate=False):
        (rows,) = await self.together((statement, parameters or {}), report_duplicate=report_duplicate)
        return rows

    execute = fetch_last = fetch

    async def together(self, *statements, report_duplicate=False, then_application=False):
        steps = []
        for statement in statements:
            step, event_ids = interpret(*statement)
            steps.append(step)
            self._database.tried_at |= dict.fromkeys(event_ids, now())
        try:
            async with asyncio.timeout(DEFAULT_TIMES.statement_s):
                return await self._exchange(steps) if steps else []
        except ServerError as error:
            if report_duplicate and error.errno == DUPLICATE_KEY:
                self.failure = DuplicateKey()
            else:
                self.failure = StatementFailed(error.errno, classify(Stage.WORKING, error.errno))
        except TimeoutError:
            self.failure = StatementFailed(None, Kind.RECONNECT, "no answer in time")
        except asyncio.CancelledError:
            self.failure = StatementFailed(None, Kind.RECONNECT)
            raise
        raise self.failure

    async def run_as_application(self, steps):
        try:
            await self._exchange(steps)
        except ServerError as error:
            self.failure = StatementFailed(error.errno, classify(Stage.WORKING, error.errno))
            raise self.failure from None
        except asyncio.CancelledError:
            self.failure = StatementFailed(None, Kind.RETRY, CANCELLED)
            raise

    async def commit(self, limit_s):
        try:
            async with asyncio.timeout(limit_s):
                await self._exchange([self._commit])
        except (ServerError, TimeoutError) as error:
            self.drop()
            raise CommitUnconfirmed(error.errno, self.connection_id) from None
        except asyncio.CancelledError as cancelled:
            raise cancelled from CommitUnconfirmed(None, self.connection_id)

    async def _commit(self, session):
        if self._strikes(Trouble.COMMIT_LOST):
            raise ServerError(CONNECTION_LOST)
        if fault := self._strikes(Trouble.COMMIT_LATE):
            await asyncio.sleep(fault.until - now())
        await asyncio.sleep(self._history.scenario.commit_s)
        session.commit()
        if self._strikes(Trouble.COMMIT_ANSWER_LOST):
            raise ServerError(CONNECTION_LOST)

    async def roll_back(self):
        async def undo(session):
            session.roll_back()

        if self.is_connected:
            with suppress(ServerError, TimeoutError):
                async with asyncio.timeout(DEFAULT_TIMES.cleanup_s):
                    await self._exchange([undo])
        if self.pipeline is not None:  # a lane does not reuse a session in which the handler has failed
            self.drop()

    def drop(self):
        if self.is_connected:
            self.is_connected = False
            if not self._is_silent:
                later(self._one_way_s, self.session.disconnect)

    async def _exchange(self, steps):
        """Make one round trip. Raises ServerError. A cancellation drops the connection."""
        self._answers_at = []
        try:
            if self._strikes(Trouble.DATABASE_SILENT):
                self._is_silent = True
                later(DEFAULT_TIMES.wait_timeout_for(only_reads=False), self.session.disconnect)
                await asyncio.Future()
            job = self.session.start(self._serve(steps))
            await asyncio.wait([job])
            await asyncio.sleep(self._one_way_s)
        except asyncio.CancelledError:
            self.drop()
            raise
        answer = ServerError(CONNECTION_LOST) if job.cancelled() else job.result()
        if not isinstance(answer, ServerError):
            return answer
        if not keeps_connection(answer.errno):
            self._database.failed_at = now()
            self.drop()
        raise answer

    async def _serve(self, steps):
        await asyncio.sleep(self._one_way_s)
        if not self.session.is_open or self._strikes(Trouble.CONNECTION_CUT):
            return ServerError(CONNECTION_LOST)
        if self._writes and self._strikes(Trouble.DISK_FULL):
            return ServerError(TABLE_FULL)
        if self._writes and steps != [self._commit] and self._history.strikes(Trouble.DEADLOCK, self.session.name):
            self.session.roll_back()
            return ServerError(DEADLOCK)
        answers = []
        try:
            for step in steps:
                answers.append(await step(self.session))
                self._answers_at.append(now() + self._one_way_s)
        except ServerError as error:
            return error
        finally:
            self.session.idle_since = now()
        return answers

    def _strikes(self, trouble):
        if fault := self._history.strikes(trouble, self.session.name):
            self._database.failed_at = now()
        return fault

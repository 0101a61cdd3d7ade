"""The user's functions, as the `Dispatcher` and the `Statements` of `receiver.core.inbox.calls`."""

import asyncio
from functools import partial

from orbit.mysql.errors import StatementFailed
from receiver.core.handler.call import Handler
from receiver.core.inbox.habit import Habit
from receiver.core.inbox.outcome import HandlerFailed, NoRoute
from tests.support.simulation.clock import now
from tests.support.simulation.database import ServerError
from tests.support.simulation.scenario import Flaw, Style
from tests.support.simulation.statements import CHECK_VIOLATED

HANG_S = 20


class Functions:
    split = Handler.split
    has_follow_ups = False

    def __init__(self, history):
        self._history = history

    def function_for(self, event):
        result = self._history.results[event.event_id]
        if result.flaw is Flaw.UNKNOWN_TYPE:
            raise HandlerFailed(event.event_id, "NoRoute", "", None, error=NoRoute())
        return result.function

    def habit_of(self, event):
        function = self.function_for(event)
        if function.reads:
            return Habit.ALONE
        return Habit.OWN_TRANSACTION if function.has_own_transaction else Habit.SHARES

    async def statements_of(self, transaction):
        transaction.pipeline = transaction.pipeline or Pipeline(transaction)
        return transaction.pipeline

    async def invoke(self, transaction, events, waiting, *, undoable):
        results = [self._history.results[event.event_id] for event in events]
        function, flaws = results[0].function, [result.flaw for result in results]
        self._history.calls.update(event.event_id for event in events)
        self._history.note(transaction.session.name, "calls", function.name, *(event.event_id for event in events))
        if function.reads and not transaction.pipeline.has_turn:
            await transaction.pipeline.take_turn()
        await asyncio.sleep(function.call_s + sum(result.extra_s for result in results))
        steps = [step for result in results for step in _steps(result)]
        if function.style is Style.QUEUEING:
            transaction.pipeline.queued += [(step, events) for step in steps]
        elif function.is_upsert:
            await transaction.pipeline.send_as_one(steps, events)
        else:
            for round_trip in [steps] if function.batch else [[step] for step in steps]:
                await transaction.pipeline.send(round_trip, events)
        if Flaw.CALL_HANGS in flaws:
            await asyncio.sleep(HANG_S)
        if Flaw.CALL_RAISES in flaws:
            raise HandlerFailed(events[0].event_id, "ValueError", "", None)

    async def conclude(self, transaction, events):
        """No result has follow-up tasks."""


def _steps(result):
    return [*(partial(_update, result, row) for row in result.rows), partial(_take_effect, result)]


async def _update(result, row, session):
    await session.lock(("shared", row))
    await asyncio.sleep(result.function.statement_s)


async def _take_effect(result, session):
    await asyncio.sleep(HANG_S if result.flaw is Flaw.STATEMENT_HANGS else result.function.statement_s)
    if result.flaw is Flaw.STATEMENT_FAILS:
        raise ServerError(CHECK_VIOLATED)
    session.effects.append(result)


class Pipeline:
    def __init__(self, transaction):
        self._transaction = transaction
        self.first_sent_at = None
        self.bulk_s = self.unanswered_s = 0.0
        self.suspects = ()
        self._needs_turn = self.has_turn = False
        self.queued = []
        """Each statement, with the events of the call that has queued it."""

    @property
    def queued_count(self):
        return len(self.queued)

    @property
    def queued_events(self):
        return list({event.event_id: event for _, events in self.queued for event in events}.values())

    def locate_timeout(self, error):
        return error

    async def take_turn(self):
        async def wait(session):
            timeout_s = self.clock.next_wait_s
            self.clock.stop()
            await session.lock(("state", "turn"), timeout_s)
            self.clock.start()
            self.has_turn = True

        await self.send([wait], ())

    def run_alone(self):
        self._needs_turn = True

    async def flush(self):
        await (self.take_turn() if self._needs_turn and not self.has_turn else self.send([], ()))

    flush_last = flush

    async def send_as_one(self, steps, events):
        is_first = self.first_sent_at is None and not self.queued
        await self.send(steps, events)
        if is_first:
            self.bulk_s = now() - self.first_sent_at

    async def send(self, steps, events):
        queued, self.queued = self.queued, []
        sent_at = now()
        if self.first_sent_at is None:
            self.first_sent_at = sent_at
        try:
            await self._transaction.run_as_application([step for step, _ in queued] + steps)
        except (StatementFailed, asyncio.CancelledError) as error:
            if isinstance(error, asyncio.CancelledError):
                self.unanswered_s = now() - sent_at
            if self._transaction.answered < len(queued):
                _, self.suspects = queued[self._transaction.answered]
            if isinstance(error, StatementFailed) and not error.kind.is_transient:
                raise HandlerFailed(
                    (self.suspects or events)[0].event_id, "OperationalError", "", error.errno
                ) from None
            raise

"""The user's functions, as the `Dispatcher` and the `Statements` of `receiver.core.inbox.calls.run`.

The `Turn` and the `CallRecorder` are the real ones.
"""

import asyncio
from functools import partial

from orbit.mysql.errors import Kind, StatementFailed
from receiver.core.handler.batching import CallRecorder
from receiver.core.handler.call import Handler
from receiver.core.handler.profiles import Profiles
from receiver.core.inbox.outcome import HandlerFailed, NoRoute
from tests.support.simulation.database import ServerError
from tests.support.simulation.scenario import Flaw, Style
from tests.support.simulation.statements import CHECK_VIOLATED

HANG_S = 20


class Functions:
    split = Handler.split
    has_follow_ups = False

    def __init__(self, history):
        self._history = history
        self.profile_of = Profiles().of

    def _is_replayed(self, _event):
        return False

    def function_for(self, event):
        result = self._history.results[event.event_id]
        if result.flaw is Flaw.UNKNOWN_TYPE:
            raise HandlerFailed(event.event_id, "NoRoute", "", None, error=NoRoute())
        return result.function

    async def statements_of(self, transaction):
        transaction.pipeline = transaction.pipeline or Pipeline(transaction)
        return transaction.pipeline

    async def invoke(self, transaction, events, waiting):
        results = [self._history.results[event.event_id] for event in events]
        function, flaws, pipeline = results[0].function, [result.flaw for result in results], transaction.pipeline
        profiles = [self.profile_of(event) for event in events]
        recorder = CallRecorder(transaction, pipeline.turn, profiles, is_batch_function=function.batch)
        recorder.begin()
        self._history.calls.update(event.event_id for event in events)
        self._history.note(transaction.session.name, "calls", function.name, *(event.event_id for event in events))
        if names := _names_of(results):
            recorder.note_lock(frozenset(names))
            await pipeline.send([], events, names=names)
        await asyncio.sleep(function.call_s + sum(result.extra_s for result in results))
        steps = [step for result in results for step in _steps(result)]
        recorder.note_statement()
        if function.style is Style.QUEUEING:
            pipeline.queued += [(step, events) for step in steps]
        elif function.is_upsert:
            await pipeline.send_as_one(steps, events)
        else:
            for round_trip in [steps] if function.batch else [[step] for step in steps]:
                await pipeline.send(round_trip, events)
        if function.reads:
            recorder.leave_batch()
        if Flaw.CALL_HANGS in flaws:
            await asyncio.sleep(HANG_S)
        if Flaw.CALL_RAISES in flaws:
            raise HandlerFailed(events[0].event_id, "ValueError", "", None)
        recorder.note_success()

    async def conclude(self, transaction, events):
        """No result has follow-up tasks."""


def _names_of(results):
    """A batch function can only name locks if all its results have some."""
    return [name for result in results for name in result.names] if all(result.names for result in results) else []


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
    must_be_undoable = False

    def __init__(self, transaction):
        self._transaction = transaction
        self.first_sent_at = None
        self.bulk_s = 0.0
        self.suspects = ()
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

    async def flush(self):
        await self.send([], ())

    flush_last = flush

    async def send_as_one(self, steps, events):
        is_first = self.first_sent_at is None and not self.queued
        await self.send(steps, events)
        if is_first:
            self.bulk_s = self.turn.clock.now() - self.first_sent_at

    def _waits(self, names):
        turn = self.turn

        async def take_turn(session):
            await session.lock(("state", "turn"), shared=turn.is_named)
            turn.note_granted()

        async def end_wait(_):
            turn.clock.start()

        waits = [take_turn] if turn.is_due else []
        waits += [lambda session, name=name: session.lock(("state", name)) for name in sorted(names)]
        if waits:
            turn.clock.stop()
        return waits and [*waits, end_wait]

    async def send(self, steps, events, *, names=()):
        await self.turn.wait_to_send()
        queued, self.queued, waits = self.queued, [], self._waits(names)
        if self.first_sent_at is None and (queued or steps):
            self.first_sent_at = self.turn.clock.now()
        try:
            await self._transaction.run_as_application([*waits, *(step for step, _ in queued), *steps])
        except (StatementFailed, asyncio.CancelledError) as error:
            if 0 <= (answered := self._transaction.answered - len(waits)) < len(queued):
                _, self.suspects = queued[answered]
            if isinstance(error, StatementFailed):
                self._note_failure(error, self.suspects or events or [event for _, own in queued for event in own])
            raise

    def _note_failure(self, error, events):
        if not error.kind.is_transient:
            raise HandlerFailed(events[0].event_id, "OperationalError", "", error.errno) from None
        history = self._transaction.session.database.history
        if error.kind is Kind.RECONNECT:
            history.troubled.update(event.event_id for event in events)

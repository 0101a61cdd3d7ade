"""Check, on each new connection and in each transaction that stores events, that this receiver may still store them.

While a receiver runs, the DSN can start to point to another database, a backup can be restored, the receiver can be
renamed or get a handler, old tasks can be pruned, a table of the handler can be rebuilt, and a result's own row in the
outbox can be lost.

An instance or a command that changes the name or the handler, prunes tasks or rebuilds, first commits a *note*, which
is a named value in `receiver_state`. A storing transaction reads the notes after it has written the inbox and the
views, and before it calls the handler. So it sees every note that is older than its events' delivery, and the note of
any pruning that has made room for its rows. A receiver with a name from a later note waits for the locks on those
views. OceanBase does not wait for a row that is not committed yet, so there the notes are read again before COMMIT.

A refusal pauses the receiver, which then repeats the check until it passes.
"""

from __future__ import annotations

from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import msgspec

from orbit.mysql.errors import Kind, NotCommitted, Stage
from orbit.protocol.json.values import parse_time
from receiver.core.inbox.attempts import FIRST_DELIVERIES
from receiver.core.inbox.calls import left_rows
from receiver.core.inbox.outcome import InvalidEvent, ProbablyHandled
from receiver.core.records import quarantine, state, unhandled
from receiver.core.records.outbox.key_rows import parse_key_rows, query_key_rows
from receiver.core.records.rebuilds import HOLD_NOTE, parse_hold
from receiver.core.records.state import SHARED_OWNER
from receiver.core.setup import names, senders
from receiver.core.setup.binding import HANDLER_NOTE, identify_database
from receiver.core.setup.lost_orders import find_doubt
from receiver.core.setup.patches import require_write_guards
from receiver.core.setup.time_zone import check_time_zone

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator, Sequence
    from datetime import datetime
    from typing import TypeAlias

    from orbit.mysql.lane import Lane
    from orbit.mysql.transaction import Answer, BoundStatement, Transaction
    from orbit.protocol.events.event import Event
    from orbit.sdk import Binding, Subscription
    from receiver.core.settings import ConsumeSettings

    Check: TypeAlias = Callable[[Transaction], Awaitable[None]]

_PRUNED_REASON: Final = (
    "is no newer than the events that `receiver prune --tasks` has removed, so your handler has probably had it;"
    " discard it, or store it with `receiver quarantine retry`"
)


class Refusal(NotCommitted):
    """The database works, but this receiver must not store anything in it. `reason` says what to do."""

    def __init__(self, reason: str) -> None:
        # A refusal can come at the very end of a transaction. It still has Stage.OPENING, which stands for one that
        # never began, so that it does not count as a failed attempt of the transaction's events.
        super().__init__(errno=None, kind=Kind.CONFIGURATION, stage=Stage.OPENING, reason=reason)
        self.args = (reason,)  # `copy` and `pickle` pass these to this constructor


class Admission:
    """The checks of one process. Until `prepare`, they admit everything, so that the start can test the database."""

    def __init__(
        self, settings: ConsumeSettings, require_fence: Callable[[Transaction], None], check_server: Check | None = None
    ) -> None:
        """Take the fence's checks for a restore: one for each storing transaction, and one for each new connection."""
        self._settings = settings
        self._require_fence = require_fence
        self._check_server = check_server
        self._reads_notes = False
        self._binding: Binding | None = None
        self._requested: dict[str | None, bool] = {}
        """Whether the operator has named each of these events."""
        self.earlier_names: Sequence[str] = ()
        self.accepts_lost_rows = False
        """Whether the operator of a replay wants the results of tasks whose rows in the outbox are lost."""

    @property
    def for_store(self) -> dict[str, Any]:
        """The keyword arguments for a `Store` that makes these checks."""
        return self._settings.store_arguments | {
            "admit": self,
            "earlier_names": lambda: self.earlier_names,
        }

    async def prepare(self, lane: Lane, subscription: Subscription | None, binding: Binding | None) -> None:
        """Read what does not change without a restart. Safe to cancel.

        Raises NotCommitted, DatabaseRefused and StartRefused.
        """
        if self._settings.handler is not None:
            require_write_guards()
        await check_time_zone(lane, self._settings.handler)
        self._binding = binding
        if not self._settings.inbox_only:
            self._reads_notes = True
            self.earlier_names = (await names.read_names(lane, self._settings.scope, subscription)).others

    async def admit_connection(self, transaction: Transaction) -> None:
        """Raise Refusal if the DSN now leads to another database. A lane can reconnect without a noticeable outage.

        The database is recognised by an id that is stored in it. Unlike `setup.binding.bind` at the start, this does
        not write a missing id, because a restore may be about to insert that row.
        """
        is_bound_database, has_id = True, False
        if self._binding is not None:
            database = await identify_database(transaction, self._settings.scope)
            is_bound_database, has_id = database.matches(self._binding), database.database_id is not None
        # `check_server` notices a server that has come back without our tables. Run it also for a database that has no
        # id: this may be our own, which is empty until a backup is loaded.
        if self._check_server is not None and (is_bound_database or not has_id):
            await self._check_server(transaction)
        if not is_bound_database:
            raise Refusal("this is not the database to which the subscription is bound")

    @contextmanager
    def requested(self, *event_ids: str | None, are_named: bool = False) -> Iterator[None]:
        """While the context is open, admit these events however old they are, because an operator has asked for them.

        If they `are_named` by their ids, and not just some of many, admit them also without their rows in the outbox.
        """
        self._requested |= dict.fromkeys(event_ids, are_named)
        try:
            yield
        finally:
            for event_id in event_ids:
                self._requested.pop(event_id, None)

    async def check(self, transaction: Transaction) -> None:
        """Raise Refusal if this receiver must not store anything now."""
        self._judge_notes(await transaction.together(*self.begin(transaction)))

    def begin(self, transaction: Transaction, events: Sequence[Event] = ()) -> list[BoundStatement]:
        """Have the fence checked before COMMIT, and return the queries for `judge`."""
        self._require_fence(transaction)
        return self.queries_for(transaction, events)

    def queries_for(self, transaction: Transaction, events: Sequence[Event]) -> list[BoundStatement]:
        """Like `begin`, for a caller that has the fence checked itself."""
        settings = self._settings
        if transaction.is_oceanbase and settings.handler is not None:
            transaction.check_last(partial(self.check_notes, transaction))
        queries = self._queries_for_notes()
        if retried := self._retried_without_operator(events):
            parameters = {**settings.scope, "ids": list(retried), "pattern": left_rows.CAUSE_PATTERN}
            queries.append((quarantine.WITH_DETAIL_AMONG, parameters))
        # An embedded Orbit loses its tasks together with their rows in the outbox.
        if queries and settings.handler is not None and not settings.embedded:
            queries += query_key_rows(settings.scope["queue_id"], (event.key for event in events))
        return queries

    def judge(self, answers: Sequence[Answer], events: Sequence[Event]) -> dict[str, Exception]:
        """Raise Refusal like `check`, or return the errors of events that are too old, or whose order is in doubt."""
        pruned_until = self._judge_notes(answers[:1])
        errors: dict[str, Exception] = {}
        if retried := self._retried_without_operator(events):
            notes, held, *others = answers
            errors = {event_id: left_rows.still_held(retried[event_id], detail) for event_id, detail in held.rows}
            answers = [notes, *others]
        if len(answers) > 1:
            errors |= self._find_doubts(answers, events)
        if pruned_until is None or self._settings.handler is None:
            return errors
        # Pruning has deleted the inbox rows of events this old, so the inbox cannot recognise such an event as a
        # duplicate, and the handler would get it twice. Only an Orbit that was restored from a backup delivers one.
        too_old = {event.event_id for event in events if event.occurred_at <= pruned_until}
        return errors | {event_id: ProbablyHandled(_PRUNED_REASON) for event_id in too_old - self._requested.keys()}

    def _find_doubts(self, answers: Sequence[Answer], events: Sequence[Event]) -> dict[str, InvalidEvent]:
        of_notes, *of_keys = (answer.rows for answer in answers)
        note = next((value for _, name, value in of_notes if name == senders.NOTE), None)
        own, rows = [self._settings.subscription_id, *senders.subscription_ids_in(note)], parse_key_rows(*of_keys)
        find = partial(find_doubt, rows=rows, senders=own, accepts_lost_row=self.accepts_lost_rows)
        unnamed = (event for event in events if not self._requested.get(event.event_id))
        return {event.event_id: doubt for event in unnamed if (doubt := find(event))}

    def _retried_without_operator(self, events: Sequence[Event]) -> dict[str, Event]:
        """Return, by their ids, the events whose earlier call may have left rows; see `left_rows`."""
        if not self._reads_notes or self._settings.handler is None:
            return {}
        not_first = (event for event in events if event.event_id not in FIRST_DELIVERIES.get())
        return {event.event_id: event for event in not_first if event.event_id not in self._requested}

    async def check_notes(self, transaction: Transaction) -> None:
        """Raise Refusal after a rename, during a rebuild, or if only another instance has a handler."""
        self._judge_notes(await transaction.together(*self._queries_for_notes()))

    @property
    def _names_note(self) -> str:
        return names.NOTE_PREFIX + self._settings.subscription_id

    def _queries_for_notes(self) -> list[BoundStatement]:
        parameters = {
            "owners": [self._settings.consumer_name, SHARED_OWNER, *self.earlier_names],
            "queue_id": self._settings.scope["queue_id"],
            "names": [
                HANDLER_NOTE,
                HOLD_NOTE,
                unhandled.SINCE_NOTE,
                state.TASKS_PRUNED_UNTIL,
                self._names_note,
                senders.NOTE,
            ],
        }
        return [(state.OF_OWNERS, parameters)] if self._reads_notes else []

    def _judge_notes(self, answers: Sequence[Answer]) -> datetime | None:
        """Return the time up to which `receiver prune --tasks` has removed events, or None. Raises Refusal."""
        settings, name = self._settings, self._settings.consumer_name
        rows = [row for answer in answers for row in answer.rows]
        notes = {(owner, note): value for owner, note, value in rows}
        if settings.handler is None and notes.get((name, HANDLER_NOTE)) == "true":
            raise Refusal("another instance has a handler, so your rows would not be written: set RECEIVER_HANDLER")
        if settings.handler is not None and notes.get((name, unhandled.SINCE_NOTE)):
            # `receiver replay --unhandled` would pass these results to the handler again.
            raise Refusal("the receiver was last bound without a handler: restart it, or run `receiver bind`")
        if text := notes.get((SHARED_OWNER, self._names_note)):
            # An earlier name that this process does not know shows a rename since its start, even if the name was then
            # changed back. The store would not look under that name for events that the handler has already had.
            recorded_names = msgspec.json.decode(text, type=names.ReceiverNames)
            knows_all_earlier_names = set(recorded_names.others) <= set(self.earlier_names)
            if recorded_names.current != name or not knows_all_earlier_names:
                raise Refusal("the subscription was bound to another name meanwhile: restart the receiver")
        if holds := [value for _, note, value in rows if note == HOLD_NOTE and value]:
            raise Refusal(parse_hold(holds[0]).reason)
        pruned = (parse_time(value, note) for _, note, value in rows if note == state.TASKS_PRUNED_UNTIL)
        return max(pruned, default=None)

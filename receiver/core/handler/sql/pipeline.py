"""Sends the checked statements of a transaction's handler calls, in their order and in few round trips.

The statements of a list, and those of `execute_later`, are joined into one text. MySQL runs them one by one, answers
each, and stops at the first error. So the number of answers says which statement has failed, or is still running.

A *queued* statement waits here for the next one that needs an answer, which may come from a later call.

The transaction's first statement takes along the one that locks its turn; see `receiver.core.inbox.calls.turn`. MySQL's
answer to that says when the wait has ended, so the calls' clock can stand still for it.
"""

from __future__ import annotations

import math
from collections import deque
from dataclasses import dataclass, replace
from itertools import chain, islice, takewhile
from typing import TYPE_CHECKING, AnyStr, Final

from orbit.error_numbers import AUTO_INCREMENT_CONFLICT, LOCK_NOWAIT, SYNTAX_ERROR
from orbit.mysql.connection.driver import errno_of
from orbit.mysql.errors import Kind, StatementFailed
from orbit.mysql.transaction import EMPTY_ROLLBACK, JOINED_BYTES, SEPARATOR
from receiver.core.handler.sql.column_types import ColumnTypes
from receiver.core.handler.sql.errors import as_sqlalchemy_error
from receiver.core.handler.sql.guard import NotAllowed, StatementGuard
from receiver.core.handler.sql.queued import no_match
from receiver.core.inbox.calls.clock import CallClock
from receiver.core.inbox.calls.turn import Turn
from receiver.core.records import locks

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from orbit.mysql.connection.application import Application
    from orbit.mysql.connection.driver import Result
    from orbit.mysql.transaction import Transaction
    from orbit.protocol.events.event import Event
    from receiver.core.handler.batching import CallRecorder
    from receiver.core.handler.sql.multirow import InsertStatement
    from receiver.core.handler.sql.queued import Queued

MAX_QUEUED_BYTES: Final = 64 * 1024 * 1024
"""As much as one statement may have by MySQL's default. `execute_later` cannot wait, so it refuses a call more."""

_LAST_QUERY_BYTES: Final = 4096
"""Room for what the transaction adds to the text of its last statements."""
_BYTES_BESIDE_TEXT: Final = 128
"""The memory of an `Outgoing`, of its string's header and of its place in the queue."""

_pipelines: Final[dict[Transaction, Pipeline]] = {}


@dataclass(slots=True)
class Outgoing:
    """A statement with its parameters filled in. `insert` has its parts if it was made from several rows.

    `recorder` learns whether it has brought rows. A `lock` has `names`, and one that `is_wait` belongs to the wait for
    the turn. No code of the user gets the result of a statement that `is_ours`.
    """

    sql: str
    insert: InsertStatement | None = None
    queued: Queued | None = None
    must_go_alone: bool = False
    recorder: CallRecorder | None = None
    names: frozenset[int] | None = None
    is_wait: bool = False
    on_answer: Sequence[Callable[[], object]] = ()

    def __post_init__(self) -> None:
        if not self.sql.isascii():
            self.sql.encode()  # a lone surrogate must fail here, and not the statements that it is joined with

    @property
    def is_ours(self) -> bool:
        return self.is_wait or self.names is not None

    @property
    def is_multirow(self) -> bool:
        return self.insert is not None and len(self.insert.rows) > 1


class Pipeline:
    """It implements `receiver.core.inbox.calls.run.Statements`. Its callers take turns, also between threads."""

    def __init__(self, transaction: Transaction, application: Application) -> None:
        self.transaction = transaction
        self.application = application
        self.turn = Turn(transaction, CallClock(), "", None)
        self.first_sent_at: float | None = None
        self.bulk_s = 0.0
        self.deadline = math.inf
        self.must_be_undoable = False
        """Whether the transaction may only commit if a rollback could undo all its writes."""
        self.has_met_locked_row = False
        """Whether a statement with NOWAIT has failed."""
        self._is_known_undoable = False
        self._is_all_bulk = True
        self._guard = StatementGuard(application.sql_mode)
        self._queue: list[Outgoing] = []
        self._queued_characters = 0
        self._bytes_of_last_call = 0
        self._stopped_at: Queued | None = None
        self._error: Exception | None = None
        self._column_types = ColumnTypes(transaction, self._guard.quoted_or_comment)

    @property
    def queued_count(self) -> int:
        return len(self._queue)

    @property
    def is_full(self) -> bool:
        """Whether the queue fills a round trip. No call leaves more, so that a batch does not add up their memory."""
        return self._queued_characters >= JOINED_BYTES

    @property
    def queued_events(self) -> list[Event]:
        owners = {id(queued.owner): queued.owner for statement in self._queue if (queued := statement.queued)}
        return [event for owner in owners.values() for event in owner.events]

    @property
    def suspects(self) -> Sequence[Event]:
        return () if self._stopped_at is None else self._stopped_at.owner.events

    def locate_timeout(self, error: BaseException) -> BaseException:
        return error if self._stopped_at is None else self._stopped_at.locate(TimeoutError())

    def enqueue(self, statements: Sequence[Outgoing], queued: Queued) -> None:
        if not self._queue or (last := self._queue[-1].queued) is None or last.owner is not queued.owner:
            self._bytes_of_last_call = 0
        self._bytes_of_last_call += queued.size_bytes
        for statement in statements:
            self._bytes_of_last_call += len(statement.sql) + _BYTES_BESIDE_TEXT
            if self._bytes_of_last_call > MAX_QUEUED_BYTES + JOINED_BYTES:  # one statement of that size still fits
                raise NotAllowed("execute_later() has queued more than 64 MiB: use execute()")
            self._queued_characters += len(statement.sql)
            statement.queued = queued
            self._queue.append(statement)

    def take_queued(self) -> list[Outgoing]:
        """Empty the queue. The caller must pass its statements to `send`, ahead of any others."""
        statements, self._queue, self._queued_characters = self._queue, [], 0
        return statements

    def raise_failure(self) -> None:
        """If a queued statement has failed by its own fault, raise HandlerFailed for the call that has queued it."""
        if self._stopped_at is not None and self._error is not None:
            raise self._stopped_at.owner.to_failure(self._error) from None

    async def flush(self, *then: str) -> None:
        """Send the queue while no call runs, and then these statements. Raises HandlerFailed, and as `send` does."""
        await self._flush(*then)

    async def flush_last(self) -> None:
        """Like `flush`, if no write is to follow. The fence's query can then share the round trip."""
        if not self.must_be_undoable:
            await self._flush(are_last=True)
            return
        *_, rollback = await self._flush(*EMPTY_ROLLBACK, are_last=True)
        self._is_known_undoable = not rollback.warning_count

    async def is_transactional(self) -> bool:
        """Flush, and return whether a rollback would undo all writes so far."""
        *_, rollback = await self._flush(*EMPTY_ROLLBACK)
        return not rollback.warning_count

    async def require_undoable(self) -> None:
        """Raises StatementFailed. The rollback that follows then tells `HandlerCalls` why."""
        needs_check = self.must_be_undoable and self.first_sent_at is not None and not self._is_known_undoable
        if needs_check and not await self.transaction.is_undoable():
            raise self.transaction.doom(StatementFailed(None, Kind.DATA, "a table without rollback was written"))

    async def _flush(self, *then: str, are_last: bool = False) -> list[Result]:
        try:
            return await self.send([*self.take_queued(), *map(Outgoing, then)], are_last=are_last)
        except StatementFailed:
            self.raise_failure()
            raise

    async def send(self, statements: Sequence[Outgoing], *, are_last: bool = False) -> list[Result]:
        """Run statements up to the first error, and return the results of those that were not queued.

        Raises NotAllowed, the driver's errors, and StatementFailed once the transaction cannot commit. The error of a
        queued statement is such a case. It is never raised itself, because the running code would take it for its own.
        A cancellation closes the connection.
        """
        await self.turn.wait_to_send()
        waiting, results = self._with_waits(statements), []
        while waiting:
            self.transaction.refuse_if_over()
            texts: list[bytes] = []
            answers: list[Result] = []
            ends_work = False
            try:
                texts = await self._next_texts(waiting)
                ends_work = are_last and len(texts) == len(waiting) and await self._can_extend(texts, waiting[-1])
                await self._round_trip(texts, answers, list(islice(waiting, len(texts))), ends_work=ends_work)
            except Exception as error:
                results += self._take_answered(waiting, answers)
                if not waiting:  # it is the error of the transaction's own query
                    raise
                if self._prepare_retry(waiting, error, was_joined=len(texts) > 1 or ends_work):
                    continue
                # Without texts, a statement could not be prepared, and ours always can.
                failed = waiting[0] if texts else next((each for each in waiting if not each.is_ours), waiting[0])
                if failed.is_ours:
                    self.transaction.doom(StatementFailed(errno_of(error), Kind.CONFIGURATION, locks.NEEDS_TABLE))
                    assert self.transaction.failure is not None  # an earlier one, if the error is temporary
                    raise self.transaction.failure from None
                if (queued := failed.queued) is None:
                    self.has_met_locked_row |= errno_of(error) == LOCK_NOWAIT
                    raise
                if errno_of(error) == LOCK_NOWAIT:  # no code can catch it
                    self.transaction.doom(StatementFailed(LOCK_NOWAIT, Kind.RETRY))
                raise self._stop_at(queued, as_sqlalchemy_error(error, failed.sql)) from None
            except BaseException:
                self._stopped_at = waiting[len(answers)].queued if len(answers) < len(waiting) else None
                raise
            results += self._take_answered(waiting, answers)
        return results

    def _with_waits(self, statements: Sequence[Outgoing]) -> deque[Outgoing]:
        """Put the turn ahead of the statements, and stop the clock until it and a first `lock` are granted."""
        rest, waits, turn = deque(statements), [], self.turn
        is_oceanbase = self.transaction.is_oceanbase
        if turn.is_due:
            # OceanBase has no shared row locks.
            sql = locks.lock_turn(turn.receiver_name, shared=bool(turn.is_named) and not is_oceanbase)
            waits.append(Outgoing(sql, is_wait=True, on_answer=[turn.note_granted]))
        if rest and rest[0].is_wait:
            waits.append(rest.popleft())
        if waits:
            turn.clock.stop()
            waits[-1].on_answer = [*waits[-1].on_answer, turn.clock.start]
            # OceanBase holds a text's answers back until its last statement has ended, so they would tell no time.
            waits[-1].must_go_alone = is_oceanbase
            rest.extendleft(reversed(waits))
        return rest

    async def _round_trip(
        self, texts: list[bytes], answers: list[Result], statements: list[Outgoing], *, ends_work: bool
    ) -> None:
        def take_answer(answer: Result) -> None:
            for on_answer in statements[len(answers)].on_answer:
                on_answer()
            answers.append(answer)

        users = [statement for statement in statements if not statement.is_ours]
        sent_at, is_first = self.turn.clock.now(), self.first_sent_at is None
        if is_first and users:
            self.first_sent_at = sent_at
        await self.transaction.run_several_as_application(texts, take_answer, are_last=ends_work)
        if users:
            self._is_all_bulk &= len(users) == 1 and (is_first or users[0].is_multirow)
            if self._is_all_bulk:
                self.bulk_s += self.turn.clock.now() - sent_at

    def _take_answered(self, waiting: deque[Outgoing], answers: list[Result]) -> list[Result]:
        results = []
        for answer in answers:
            statement = waiting.popleft()
            if (queued := statement.queued) is None:
                if not statement.is_ours:
                    results.append(answer)
            elif queued.must_match and not answer.affected_rows:
                raise self._stop_at(queued, no_match(statement.sql)) from None
            if statement.recorder is not None and answer.rows is not None:
                statement.recorder.leave_batch()
        return results

    def _prepare_retry(self, waiting: deque[Outgoing], error: Exception, *, was_joined: bool) -> bool:
        """Give the first statement another form if our batching may have caused its error. MySQL has undone it."""
        failed, errno = waiting[0], errno_of(error)
        if errno == SYNTAX_ERROR and was_joined:
            # The message quotes the rest of the text, which can have the values of other results.
            failed.must_go_alone = True
            return True
        if errno == AUTO_INCREMENT_CONFLICT and failed.insert is not None and len(failed.insert.rows) > 1:
            # An upsert cannot assign an id which it has generated itself, as `id = LAST_INSERT_ID(id)` does if a new
            # key comes twice. Only the server knows which keys are equal.
            waiting.popleft()
            for part in reversed(failed.insert.split()):
                # A part that can fail again goes alone, or all that follows it would be sent again each time.
                sql = self._guard.without_terminator(part.sql)
                waiting.appendleft(replace(failed, sql=sql, insert=part, must_go_alone=len(part.rows) > 1))
            return True
        return False

    def _stop_at(self, queued: Queued, error: Exception) -> Exception:
        self._stopped_at = queued
        failure = self.transaction.doom(StatementFailed(None, Kind.DATA, "a statement of execute_later() has failed"))
        assert self.transaction.failure is not None
        if self.transaction.failure.kind.is_transient:
            return self.transaction.failure
        self._error = queued.locate(error)
        return failure

    @property
    def _joined_bytes(self) -> int:
        return min(JOINED_BYTES, self.application.max_allowed_packet // 2)

    async def _can_extend(self, texts: list[bytes], last: Outgoing) -> bool:
        """Whether statements of the transaction can follow these texts in their round trip."""
        has_room = sum(len(text) + len(SEPARATOR) for text in texts) + _LAST_QUERY_BYTES <= self._joined_bytes
        # On OceanBase, further checks take that round trip anyway.
        is_possible = has_room and not self.transaction.is_oceanbase and self._can_join(last)
        return is_possible and await self.transaction.can_join()

    async def _next_texts(self, waiting: deque[Outgoing]) -> list[bytes]:
        """Return the first statement, and those that can share its round trip."""
        limit = self._joined_bytes
        chosen = [waiting[0].sql]
        if len(waiting) > 1:
            # Only two are examined at first, or a list behind a proxy that joins none would take quadratic time.
            joinable = (statement.sql for statement in takewhile(self._can_join, waiting))
            first_two = list(islice(joinable, 2))
            if len(first_two) == 2 and await self.transaction.can_join():
                chosen = _within(limit, chain(first_two, joinable))
        texts = _within(limit, map(str.encode, await self._column_types.convert_timestamps(chosen)))
        if len(texts[0]) + 1 >= self.application.max_allowed_packet:
            # The server would close the connection, which looks like an outage.
            raise NotAllowed("a statement is larger than the server's max_allowed_packet")
        return texts

    def _can_join(self, statement: Outgoing) -> bool:
        # OceanBase has other rules than MySQL for where a comment ends, and so could split a text elsewhere.
        if self.transaction.is_oceanbase and any(mark in statement.sql for mark in (";", "--", "#")):
            return False
        return not statement.must_go_alone and self._guard.can_join(statement.sql)


def _within(limit: int, texts: Iterable[AnyStr]) -> list[AnyStr]:
    """Return the first text, and as many further ones as can be joined with it within this length."""
    taken: list[AnyStr] = []
    for text in texts:
        limit -= len(text) + len(SEPARATOR)
        if taken and limit < 0:
            break
        taken.append(text)
    return taken


async def pipeline_of(transaction: Transaction) -> Pipeline:
    """Return a transaction's pipeline. Only the first one on a connection has to query the server. Safe to cancel."""
    if transaction not in _pipelines:
        _pipelines[transaction] = pipeline = Pipeline(transaction, await transaction.application())
        transaction.before_commit(pipeline.flush)
        transaction.check_last(pipeline.require_undoable)
        transaction.when_over(lambda _: _pipelines.__delitem__(transaction))
    return _pipelines[transaction]

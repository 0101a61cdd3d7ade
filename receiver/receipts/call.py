"""Runs one call of a function that `once` wraps, so that its transaction commits only once for its task.

Only the receipt's INSERT can tell whether the function has committed before, because it waits for a transaction that is
still open, which a SELECT would not. So whatever goes wrong, the call begins again with that INSERT:

| what happened                                      | the next INSERT                                        |
| -------------------------------------------------- | ------------------------------------------------------ |
| a deadlock, or a lost connection before the COMMIT | succeeds, and the function is called again             |
| anything but OK after the COMMIT was sent          | has a new connection, and gets 1062 if that did commit |
| MySQL is unavailable, or the receipt is locked     | is repeated until the attempt must stop                |
"""

from __future__ import annotations

import inspect
import random
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, nullcontext
from contextvars import ContextVar
from functools import lru_cache, partial
from logging import getLogger
from typing import TYPE_CHECKING, Any, Final

from orbit.error_numbers import CONNECTION_LOST, DEADLOCK, DUPLICATE_KEY, LOCK_WAIT_TIMEOUT
from orbit.sdk.runner.current import CancelledOnRequest, Interruption, Stopped, reraising_interruption
from orbit.sdk.runner.transactions import AttemptEnded
from orbit.sdk.usercode.functions import called, close, is_awaitable
from receiver.core.context.encryption_scope import has_decrypted
from receiver.outbox import outages
from receiver.receipts import values
from receiver.receipts.callbacks import CallbackRecord
from receiver.receipts.functions import identity_of, variant_of
from receiver.receipts.keyless import Choice, KeylessCalls
from receiver.receipts.lost_value import lost_value
from receiver.receipts.notes import NO_NOTE, SEPARATE_KEY_PREFIX, Note, describe_key
from receiver.receipts.records import receipts
from receiver.receipts.runs import AFTER_END_MESSAGE, Run, logged_error
from receiver.receipts.stale_sessions import kill_stale_session

if TYPE_CHECKING:
    from receiver.receipts.transaction import Transaction

MAX_CALLS: Final = 5
_MAX_PAUSE_S: Final = 0.1

_NO_ANSWER: Final = CONNECTION_LOST
"""The driver's error if the application's `read_timeout` ends a wait for a lock before MySQL's own limit does."""

CURRENT_TRANSACTION: Final[ContextVar[Transaction | None]] = ContextVar("receiver_inside_once", default=None)
"""The transaction of the call whose function is running."""

_standard_log: Final = getLogger("receiver.once")


class _RolledBack(Exception):
    """The function has asked for a rollback, as in a dry run. The argument is its value."""


def name_of(function: Callable[..., object]) -> str:
    """Return the name of a function for error messages. The `repr` of a partial would reveal its arguments."""
    return str(getattr(function, "__name__", None) or called(function).__qualname__)


@lru_cache(256)
def _warn_of_unstorable_value(name: str, loss: str) -> None:
    _standard_log.warning(
        "once: the return value of %s cannot be stored as it is: %s. This call returns the original, but a later"
        " attempt that skips it gets RuntimeError if it uses the value; return plain data, or nothing",
        name,
        loss,
    )


class OnceCall:
    """One call of `once` that needs a receipt.

    `key` is the text of the key that the user has given to this step, or is empty.
    """

    def __init__(self, run: Run, transaction: Transaction, function: Callable[..., Any], key: str, note: Note) -> None:
        self._run, self._transaction, self._function = run, transaction, function
        self._keyless_function = note.function
        self._keyed_function = identity_of(function) if key else None
        self._changed_keys = KeylessCalls.of(run).changed_keys
        if not key:
            note = note._replace(variant=variant_of(function)) if note.function else note._replace(is_whole_task=True)
        self._first_note = note
        self._select_receipt(Choice(key), note)
        self._has_sent_commit = False
        """Whether this call has sent a COMMIT that has succeeded, or may have."""
        # An interruption from before this call, as by a soft time limit, must be ignored.
        self._earlier_interruption = run.attempt.interruption
        self._last_result: values.Stored | None = None

    def _select_receipt(self, choice: Choice, note: Note) -> None:
        self._key, self._entry, self._note = choice.key, choice.entry, note
        self._step = receipts.step_of(self._run.scope, self._key)
        self._parameters = self._run.columns | {"step": self._step, "value": None} | note.columns(self._step)
        self._stored_note = NO_NOTE
        self._callbacks = CallbackRecord(self._run, self._transaction, self._step)
        self._has_unfinished_callbacks = False

    def call_or_skip(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        """Return the function's value, from a call that has committed now or in an earlier attempt."""
        self._run.check_can_have_receipt()
        if self._transaction.is_open:
            raise self._usage_error(
                f"was called inside a transaction, so it cannot commit; {self._transaction.advice_if_open}"
            )
        if self._keyed_function is not None:
            self._changed_keys.called_with_key.add(self._keyed_function)
        cache = self._run.receipt_cache
        if (
            self._key
            and (cached_value := cache.value_of(self._step)) is not None
            and not self._callbacks.is_open_in_cache
        ):
            # Notes are in the receipts' table, and their `step` begins with a hyphen. The cache is filled in the order
            # of `step`, so it gets them before any receipt. If it has this receipt but no note, then none was stored.
            if self._note.content is not None:
                self._stored_note = Note.parse(cache.value_of(receipts.note_step_of(self._step)))
            return self._skip_call(cached_value)

        try:
            receipt = self._commit_within_attempt(args, kwargs)
        except _RolledBack as rolled_back:
            return rolled_back.args[0]
        # The INSERT leaves `value` NULL, and we set it just before our COMMIT. So a committed NULL means that one of
        # the function's own statements has committed.
        if receipt.value is None:
            raise self._usage_error(
                "was committed halfway by a statement such as TRUNCATE or CREATE TABLE, and has not finished, so it"
                " can be neither skipped nor repeated; check its rows, move that statement out, and send a new task"
            )

        if receipt.attempt_id != self._run.context.attempt_id:
            return self._skip_call(receipt.value)
        if not self._has_sent_commit:  # an earlier call in this attempt has written the receipt
            raise self._reused_key_error()
        return self._finish_committed_call()

    def _finish_committed_call(self) -> Any:
        assert self._last_result is not None
        self._run.count_receipt(is_new=True)
        if self._last_result.loss is not None:  # the reason why a later attempt could not restore the value
            _warn_of_unstorable_value(name_of(self._function), self._last_result.loss)
        if self._keyless_function is not None:
            KeylessCalls.of(self._run).note_commit(self._keyless_function)
        if self._keyed_function is not None:
            self._changed_keys.note_committed_step(self._keyed_function)
        self._transaction.run_commit_hooks()
        if self._transaction.has_required_hooks:
            self._callbacks.finish()
        return self._last_result.value

    def _commit_within_attempt(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> receipts.Receipt:
        """The attempt counts this call among its open transactions. It refuses a new one after it has ended."""
        try:
            with self._run.attempt.transactions.one_open(is_async=self._transaction.sleep_on_loop is not None):
                try:
                    return self._commit_with_retries(args, kwargs)
                except BaseException as error:
                    if self._keyless_function is not None:
                        KeylessCalls.of(self._run).note_rollback(self._keyless_function, error)
                    self._handle_stop(error)
                    raise
                finally:
                    self._transaction.roll_back(reconnect=self._has_damaged_connection)
        except AttemptEnded:
            raise logged_error(AFTER_END_MESSAGE.format("once")) from None

    def _handle_stop(self, error: BaseException) -> None:
        """If a stop or a time limit has caused this error, record in the attempt how it must end.

        If a database error has hidden the time limit's exception, raise that exception instead.
        """
        interruption = self._interruption
        was_interrupted = interruption is not None or not isinstance(error, Exception)
        if was_interrupted and (stop := self._run.reason_to_stop()):
            # A cancelled task with steps may stop after any of them, so it does not matter whether this one has
            # committed. But a call without a key is the task's whole work. If its COMMIT was sent, the task may have
            # succeeded, and must not be reported as cancelled.
            is_outcome_unknown = stop is CancelledOnRequest and self._has_sent_commit and not self._key
            self._run.attempt.record_stop(Stopped if is_outcome_unknown else stop)
        if interruption is None:
            return
        # A soft time limit is an ordinary Exception. It is logged, because the task may well catch and ignore it.
        if isinstance(interruption.error, Exception):
            _standard_log.warning("once: the soft time limit has interrupted %s", name_of(self._function))
        # An interrupted driver closes its connection. The rollback on the way out then fails with a database error,
        # which replaces the time limit's exception.
        if isinstance(error, Exception) and self._transaction.errno_of(error) is not None:
            raise interruption.error from error

    @property
    def _interruption(self) -> Interruption | None:
        return self._run.attempt.interruption_since(self._earlier_interruption)

    @property
    def _has_damaged_connection(self) -> bool:
        """Whether a time limit has interrupted the database driver.

        It may have left an answer unread, which the next statement would take for its own.
        """
        return (interruption := self._interruption) is not None and interruption.is_in_database

    def _commit_with_retries(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> receipts.Receipt:
        """Return the committed receipt, whoever has written it."""
        failures: list[Exception] = []
        while (receipt := self._begin_with_retries()) is None:
            self._has_sent_commit = False
            # If this worker was frozen for long, another attempt may have finished the task, and retention may have
            # deleted its receipt. That is impossible while this attempt still has its lease on the task, so check that
            # after the INSERT.
            self._run.check_before_commit()
            self._check_for_changed_key()
            # Give up only here, because only the successful INSERT proves that the last call has not committed.
            if len(failures) == MAX_CALLS:
                raise failures[-1]
            try:
                with self._run.holding_repeated_tasks():
                    return self._call_and_commit(args, kwargs)
            except Exception as error:
                errno = self._transaction.errno_of(error)
                # The function's own exceptions (no `errno`) and time limits are never retried.
                if errno is None or self._interruption is not None:
                    raise
                can_retry = self._has_sent_commit or errno == DEADLOCK or self._transaction.is_outage(error)
                if not can_retry:
                    raise
                failures.append(error)
            # Only a deadlock before the COMMIT leaves a connection that is known to work.
            self._transaction.roll_back(reconnect=errno != DEADLOCK or self._has_sent_commit)
            outcome = "got no answer to its COMMIT" if self._has_sent_commit else "was rolled back"
            _standard_log.warning("once: %s %s (MySQL error %d)", name_of(self._function), outcome, errno)
            self._sleep(random.uniform(0, _MAX_PAUSE_S))  # noqa: S311 - keeps two transactions apart
        return receipt

    def _check_for_changed_key(self) -> None:
        if (function := self._keyed_function) is None:
            self._changed_keys.check_without_key(self._first_note)
        elif self._run.is_repeated:
            follows_failure = KeylessCalls.of(self._run).follows_failure(function)
            self._changed_keys.check_with_key(Note(function, follows_failure, variant=variant_of(self._function)))

    def _call_and_commit(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> receipts.Receipt:
        token = CURRENT_TRANSACTION.set(self._transaction)
        try:
            value = self._transaction.call(self._function, args, kwargs)
        finally:
            CURRENT_TRANSACTION.reset(token)
        if self._interruption is not None and self._has_damaged_connection:
            raise self._interruption.error  # the function has caught it, but no answer can be trusted any more
        stored = self._last_result = self._serialize(value)
        if self._transaction.wants_rollback:
            raise _RolledBack(stored.value)
        if not self._transaction.is_broken:
            # If `prepare_commit` fails inside one of Celery's signals, the signal catches the error, so `is_broken` is
            # checked again below.
            self._transaction.prepare_commit()
        if not self._transaction.is_broken and self._transaction.has_required_hooks:
            self._callbacks.insert()
        # MySQL rolls back after a deadlock even if the function catches the error. What it has written since then is
        # another transaction, which has no receipt. STORE_VALUE, an UPDATE of our receipt, then finds no row.
        row = self._parameters | {"value": stored.text}
        if self._transaction.is_broken or self._transaction.execute(receipts.STORE_VALUE, row) != 1:
            raise self._usage_error(
                f"has lost its transaction, so none of its rows are written; {self._transaction.advice_if_broken}"
            ) from self._transaction.caught_error
        self._run.check_before_commit()
        self._has_sent_commit = True
        # The COMMIT is never repeated. It only goes through `retry_during_outage` because that pauses a Celery task's
        # time limits while a COMMIT is slow. The exception of a limit would look like a lost connection here.
        with self._stoppable_waits():
            outages.retry_during_outage(self._transaction.commit, can_repeat=lambda _: False)
        # `session_id` only serves to kill the MySQL session of an uncommitted receipt, so any value will do here.
        return receipts.Receipt(attempt_id=self._run.context.attempt_id, session_id=0, value=stored.text)

    @reraising_interruption()
    def _serialize(self, value: object) -> values.Stored:
        """Return the stored form of the function's value. Raises RuntimeError if it has none."""
        try:
            if is_awaitable(value):
                close(value)
            if is_awaitable(value) or inspect.isgenerator(value):
                raise ValueError("it is a coroutine or a generator")
            return values.dump(value, self._function, is_encrypted=has_decrypted())
        except ValueError as error:
            # Raise RuntimeError, because a task that loops over rows may catch ValueError to skip a malformed one.
            raise self._usage_error(
                f"was rolled back, because its return value cannot be stored: {error}; return plain data, such as a"
                " primary key"
            ) from None

    def _sleep(self, seconds: float) -> bool:
        """Wait, and return whether the attempt must stop."""
        if self._transaction.sleep_on_loop is None:
            return self._run.context.cancelled.wait(seconds)
        self._transaction.sleep_on_loop(seconds)
        return self._run.context.cancelled.is_set()

    def _stoppable_waits(self) -> AbstractContextManager[None]:
        """Return a context in which `retry_during_outage` waits between its tries, until the attempt must stop.

        A Celery task already runs in such a context. That one is preferred, because it also pauses the task's time
        limits. But its waits would block an event loop, so an async call always gets a new one.
        """
        if outages.waits_out_outages() and self._transaction.sleep_on_loop is None:
            return nullcontext()
        return outages.waiting_out_outages(outages.OutageWaiter(self._sleep))

    def _begin_with_retries(self) -> receipts.Receipt | None:
        with self._stoppable_waits():
            try:
                return outages.retry_during_outage(self._begin_and_insert, self._is_temporary)
            except Exception as error:
                if not self._is_temporary(error):
                    raise
                # The retries only end with a temporary error if the attempt must stop. If a COMMIT was sent, nobody
                # knows whether it has succeeded, so the stop is `Stopped`, which means that the effect is unknown.
                stop = None if self._has_sent_commit else self._run.reason_to_stop()
                raise self._run.attempt.record_stop(stop or Stopped) from error

    def _begin_and_insert(self) -> receipts.Receipt | None:
        """Begin the transaction, and insert the receipt. Return None if it is new, or else the committed one."""
        # After a COMMIT without an answer, even an attempt that must stop makes this INSERT, to learn whether that
        # COMMIT has succeeded.
        if not self._has_sent_commit:
            self._run.check_before_call(is_step=bool(self._key))
        try:
            if self._changed_keys.must_read:
                self._transaction.begin()
                self._changed_keys.read(self._transaction.fetch)
                self._transaction.roll_back()
            self._transaction.begin()
            return self._insert_receipt()
        except Exception as error:
            self._transaction.roll_back(reconnect=self._transaction.is_outage(error))
            # The session of an earlier attempt, whose host has died, may hold the lock.
            if self._transaction.errno_of(error) in {LOCK_WAIT_TIMEOUT, _NO_ANSWER}:
                kill_stale_session(self._transaction, self._parameters, name_of(self._function))
            raise

    def _insert_receipt(self) -> receipts.Receipt | None:
        rows = self._parameters
        if self._keyed_function is not None:
            rows = rows | self._changed_keys.name_columns(self._keyed_function, self._step)
        try:
            self._transaction.execute(receipts.insert_for(rows), rows)
        except Exception as error:
            if self._transaction.errno_of(error) != DUPLICATE_KEY:
                raise
        else:
            if self._entry is not None:
                self._transaction.execute(receipts.INSERT, self._entry)
            return None
        # Still in the transaction, so that no proxy sends these queries to a replica.
        steps = self._parameters | {"callbacks_step": receipts.callbacks_step_of(self._step)}
        row, *callback_rows = self._transaction.fetch(receipts.READ_WITH_CALLBACKS, steps)
        if any(self._note):  # a Note is a tuple, and an empty one is not stored
            note_row = self._parameters | {"step": receipts.note_step_of(self._step)}
            for *_, text in self._transaction.fetch(receipts.READ, note_row):
                self._stored_note = Note.parse(text)
        receipt = receipts.Receipt(*row)
        if not self._key and receipt.value is not None:
            is_own = receipt.attempt_id == self._run.context.attempt_id
            calls = KeylessCalls.of(self._run)
            choice = calls.choose(self._note, self._stored_note, self._transaction.fetch, is_own=is_own)
            if choice.key:
                self._select_receipt(choice, Note(content=self._note.content))
                self._transaction.roll_back()  # frees the lock on the shared receipt
                self._transaction.begin()
                return self._insert_receipt()
        self._has_unfinished_callbacks = any(self._callbacks.needs_review(value) for *_, value in callback_rows)
        self._run.receipt_cache.load(self._receipts_of_other_attempts())
        return receipt

    def _receipts_of_other_attempts(self) -> Iterator[list[tuple[str, str]]]:
        """Yield pages of steps with their stored values, for the cache that lets later steps skip without a query.

        The query SHORT_VALUES leaves out values of more than 1 KiB. Such a step finds its receipt by its own INSERT.
        """
        after = ""
        while True:
            rows = self._transaction.fetch(receipts.SHORT_VALUES, self._parameters | {"after": after})
            yield rows
            if len(rows) < receipts.PAGE_SIZE:
                return
            after, _ = rows[-1]

    def _is_temporary(self, error: Exception) -> bool:
        errno = self._transaction.errno_of(error)
        return errno is not None and (errno in {LOCK_WAIT_TIMEOUT, DEADLOCK} or self._transaction.is_outage(error))

    @reraising_interruption()
    def _skip_call(self, stored_value: str) -> Any:
        # Nothing is committed here. But an attempt that must stop may not go on to the code after this step either.
        self._run.check_before_commit()
        if not self._run.receipt_cache.mark_used(self._step):  # this attempt has already skipped a call with this key
            raise self._reused_key_error()
        self._run.count_receipt(is_new=False)
        description = f"once: {name_of(self._function)} got {describe_key(self._key)}"
        self._run.require_same_content(self._stored_note.content, self._note.content, description)
        if self._has_unfinished_callbacks:
            raise self._callbacks.stop_for_review(name_of(self._function))
        try:
            return values.load(stored_value, self._function)
        except values.Unreadable as error:
            _standard_log.warning(
                "once: %s is skipped, and returns a stand-in that raises RuntimeError when it is used, because its"
                " value cannot be restored: %s",
                name_of(self._function),
                str(error),
            )
            problem = (
                f"has committed in an earlier attempt, but its return value cannot be restored: {error}; its rows are"
                " written, so do not send the task anew. Let the task read what it needs from those rows instead of"
                " using the value, and retry it"
            )
            return lost_value(partial(self._usage_error, problem), values.declared_class(self._function))

    def _reused_key_error(self) -> RuntimeError:
        if not self._key or self._key.startswith(SEPARATE_KEY_PREFIX):
            return self._usage_error(
                "is this task's second call without a key; give it one: once(function, key=...). The first has"
                " committed, and a retry would repeat it under a new key"
            )
        return self._usage_error(
            f"got {describe_key(self._key)}, which this task has already used; each call needs its own"
        )

    def _usage_error(self, problem: str) -> RuntimeError:
        return logged_error(f"once: {name_of(self._function)} {problem}")

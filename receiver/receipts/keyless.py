"""Decides which receipt a function without a key gets when another function has the task's shared one.

Two such functions can be alternatives, like `add_to_wallet` and `open_wallet`, or separate work, like `book` and
`record_failure`. An `except` block does not tell which. Only these facts do:

- The task calls the second after the first has committed or was skipped in the same attempt, so it wants both.
- The first has committed in answer to an exception that then ended its attempt, or for which the task asked for a
  retry. So the work was still to be done.

Separate work gets a receipt under its function's name. Without such a fact, the task stops for a review. That
includes a deploy that has renamed the function, or has put `@once` on the whole task in its place, or the reverse.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import lru_cache
from logging import getLogger
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from orbit.sdk.runner.ending import on_failure
from receiver.receipts.changed_keys import REVIEW_MESSAGE, ChangedKeys, advice_for_separate_work
from receiver.receipts.functions import is_decorated_without_key, short_name
from receiver.receipts.handling import handled_exception
from receiver.receipts.notes import SEPARATE_KEY_PREFIX, Note
from receiver.receipts.reasons import declared_reasons
from receiver.receipts.records import receipts

if TYPE_CHECKING:
    from receiver.receipts.runs import Run
    from receiver.receipts.statements import Fetch

_standard_log: Final = getLogger("receiver.once")


class Choice(NamedTuple):
    """The key of the receipt to use. A new receipt must be inserted with `entry`, by which other functions find it."""

    key: str
    entry: Mapping[str, Any] | None = None


class KeylessCalls:
    """The calls without a key in one attempt and scope."""

    def __init__(self, run: Run) -> None:
        self._run, self.scope = run, run.scope
        self._shared_step = receipts.step_of(run.scope, "")
        self._first_function: str | None = None
        self._skipped: set[str | None] = set()
        self._followed_failure: set[str | None] = set()
        self._last_rollback: tuple[str, BaseException] | None = None
        self._answered_failures: dict[str, BaseException] = {}
        self._retried_for: list[BaseException | None] = []
        self.changed_keys = ChangedKeys(run)

    @classmethod
    def of(cls, run: Run) -> KeylessCalls:
        """Return those of the run's current scope. Scopes follow each other, so only the latest is kept."""
        calls: KeylessCalls = run.attempt.state.get(cls) or run.attempt.state.setdefault(cls, cls(run))
        if calls.scope != run.scope:
            calls = run.attempt.state[cls] = cls(run)
        return calls

    def begin(self, function: str, content: str | None) -> Note:
        """Return the note for a call, and warn if it is this attempt's second function."""
        self._first_function = self._first_function or function
        if function != self._first_function:
            _log_two_functions(self._first_function, function)
        self.changed_keys.called_without_key.add(function)
        if follows_failure := self.follows_failure(function):
            self._followed_failure.add(function)
        return Note(function, follows_failure, content)

    def follows_failure(self, function: str) -> bool:
        return self._failure_before(function) is not None

    def note_rollback(self, function: str, error: BaseException) -> None:
        """Remember the exception, which the task may answer after its `except` block."""
        self._last_rollback = function, error

    def note_commit(self, function: str) -> None:
        """If the function has answered a failure, watch whether that ends the attempt."""
        if (failure := self._failure_before(function)) is not None:
            self._answered_failures[function] = failure
            on_failure(self._run.attempt, self._record_failed_attempt)

    def note_retry_request(self) -> None:
        """Remember which exception the task is handling while it sends its own retry."""
        self._retried_for.append(handled_exception())

    def note_return(self) -> None:
        """The task's function has returned. It may still have asked for a retry, as by `retry(throw=False)`."""
        self._record_failed_attempt(None)

    def choose(self, call: Note, stored: Note, fetch: Fetch, *, is_own: bool, locks: bool = False) -> Choice:
        """Choose a receipt after the shared one, with the note `stored`, was found committed. Raises NeedsReview.

        `is_own` says that this attempt has written it. `locks` is for a transaction whose snapshot can be older than
        the receipts.
        """
        if call.is_of_same_function(stored) or not (stored.function or stored.is_whole_task):
            self._skipped.add(stored.function)
            return Choice("")
        if call.function == stored.function or None in {call.function, stored.function}:
            if is_own:
                return Choice("")  # which the caller refuses as a key that is used twice
            raise self._stop_for_review(call, stored)
        own_key = f"{SEPARATE_KEY_PREFIX}{call.function}"
        own_step = receipts.step_of(self.scope, own_key)
        rows = fetch(
            receipts.KEYLESS_NOTES_LOCKING if locks else receipts.KEYLESS_NOTES,
            self._run.columns | {"notes": receipts.keyless_notes_pattern(self._shared_step), "step": own_step},
        )
        notes = [(Note.parse(text), attempt_id) for step, attempt_id, text in rows if step != own_step]
        committed = [note for note, _ in notes if not note.attempt_failed]
        for note in committed:
            if note.function == call.function:
                if not call.is_of_same_function(note):
                    raise self._stop_for_review(call, note)
                self._skipped.add(call.function)
                return Choice(own_key)

        if is_own and not (call.follows_failure or stored.function in self._followed_failure):
            return Choice("")  # two plain calls in a row, which the caller refuses as a key that is used twice
        reached = self._skipped | {note.function for note, writer in notes if writer == self._run.context.attempt_id}
        answered_failures = {note.function for note, _ in notes if note.attempt_failed}
        for note in committed:
            # A call that answers a failure too could be the same function under a new name.
            is_other = not call.follows_failure or is_decorated_without_key(str(note.function), note.variant)
            if note.function not in reached and not (note.function in answered_failures and is_other):
                raise self._stop_for_review(call, note)
        return Choice(own_key, self._row(receipts.entry_step_of(self._shared_step, len(committed)), call))

    def _failure_before(self, function: str) -> BaseException | None:
        if (handled := handled_exception()) is not None:
            return handled
        if self._last_rollback is not None and self._last_rollback[0] != function:
            return self._last_rollback[1]
        return None

    def _record_failed_attempt(self, error: BaseException | None) -> None:
        """Store which functions have answered an exception for which the attempt ends.

        This needs a connection of our own: the task's session, app context or event loop may be gone.
        """
        reasons = {id(reason) for reason in declared_reasons([error, *self._retried_for])}
        for function, failure in self._answered_failures.copy().items():
            if id(failure) not in reasons:
                continue
            del self._answered_failures[function]  # a hook can still fail the attempt after `note_return`
            row = self._row(receipts.failure_step_of(self._shared_step, function), Note(function, attempt_failed=True))
            try:
                self._run.own_connections().send(None, RuntimeError, [(receipts.INSERT, row)])
            except Exception as problem:  # noqa: BLE001 - must not replace the task's own exception
                _standard_log.warning(
                    "once: cannot record that %s has only answered a failure (%s), so a retry may need a review",
                    function,
                    type(problem.__cause__ or problem).__name__,
                )

    def _row(self, step: str, note: Note) -> dict[str, Any]:
        return self._run.columns | {"step": step, "value": note.text()}

    def _stop_for_review(self, call: Note, committed: Note) -> BaseException:
        name, committed_name = short_name(call.function), short_name(committed.function)
        _standard_log.error(
            REVIEW_MESSAGE,
            call.function or name,
            committed.function or committed_name,
            advice_for_separate_work(committed.function),
        )
        return self._run.stop_for_review(f"{name} after {committed_name}, both without key=,")


def describe_two_functions(first: str, second: str) -> str:
    return (
        f"once: this task calls {first} and {second} without keys, so a crash or a retry can stop it for a review;"
        " give alternatives the same key=, and separate work different ones. Let open tasks finish before that"
        " deploy, because a new key can stop them"
    )


@lru_cache(256)
def _log_two_functions(first: str, second: str) -> None:
    _standard_log.warning("%s", describe_two_functions(first, second))

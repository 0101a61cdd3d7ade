"""Stops a call for a review if an earlier attempt may have committed its work before a deploy added or removed its key.

Such a call has no receipt, so its work would be repeated. It cannot be skipped either, because the deploy may have
divided or joined the work. So it only runs once this attempt has reached what earlier ones have committed the other
way: a step waits for their functions without keys, and such a function for their steps.
"""

from __future__ import annotations

from logging import getLogger
from typing import TYPE_CHECKING, Final

from receiver.receipts.functions import is_decorated_without_key, short_name
from receiver.receipts.notes import NO_NOTE, Note
from receiver.receipts.records import receipts

if TYPE_CHECKING:
    from receiver.receipts.runs import Run
    from receiver.receipts.statements import Fetch

REVIEW_MESSAGE: Final = (
    "once: %s has no receipt, but an earlier attempt has committed %s, which may be the same work, so the task needs a"
    " review. If the task's work is done, resolve it as succeeded. If a deploy has renamed a function, added or removed"
    " a key, or moved @once, deploy the earlier code, and retry. If they are separate work, %s, deploy, and retry"
)

_standard_log: Final = getLogger("receiver.once")


def advice_for_separate_work(committed: str | None) -> str:
    """Return how a call can run after this function without a key has committed."""
    if committed is None:
        return "resolve the task, whose whole function has committed, and send the other work as a new task"
    name = short_name(committed)
    return f"let the task call {name} first, or decorate it with @once and give the other its own name and a key="


class ChangedKeys:
    """Checks the new receipts of one attempt and scope."""

    def __init__(self, run: Run) -> None:
        self._run = run
        self._shared_step = receipts.step_of(run.scope, "")
        self.must_read = run.is_repeated
        self.called_with_key: set[str | None] = set()
        self.called_without_key: set[str | None] = set()
        self._committed_with_key: set[str | None] = set()
        """The functions whose name is known to be stored, by this attempt or an earlier one."""
        self._committed_without_key: list[Note] = []
        self._answered_failures: set[str | None] = set()

    def read(self, fetch: Fetch, *, locks: bool = False) -> None:
        """Read which functions earlier attempts have committed.

        If possible, `fetch` does not use the call's own transaction. At REPEATABLE READ, a plain query would begin its
        snapshot before it has taken its locks, and one that `locks` holds a gap in which other tasks insert.
        """
        values = self._run.columns | {
            "step": self._shared_step,
            "notes": receipts.keyless_notes_pattern(self._shared_step),
            "names": receipts.names_pattern(self._shared_step),
        }
        rows = fetch(receipts.EARLIER_CALLS + (" LOCK IN SHARE MODE" if locks else ""), values)
        self._committed_with_key |= {Note.parse(text).function for has_key, text in rows if has_key}
        notes = [Note.parse(text) for has_key, text in rows if not has_key]
        self._answered_failures = {note.function for note in notes if note.attempt_failed}
        named = [note for note in notes if note.function is not None and not note.attempt_failed]
        self._committed_without_key = [NO_NOTE] if notes and not named else named
        self.must_read = False

    def name_columns(self, function: str, step: str) -> dict[str, str]:
        """Return the INSERT's values for the row that names a step's function. One such row is enough."""
        if function in self._committed_with_key:
            return {}
        return {"name_step": receipts.name_step_of(self._shared_step, step), "name": Note(function).text()}

    def note_committed_step(self, function: str) -> None:
        self._committed_with_key.add(function)

    def check_with_key(self, call: Note) -> None:
        """Raise NeedsReview if this step, which has no receipt, may have committed without a key."""
        if self._run.is_wholly_in_once:  # the task's own call is checked
            return
        for earlier in self._committed_without_key:
            if not self._has_reached(earlier) and not self._is_separate(call, earlier):
                _standard_log.error(
                    REVIEW_MESSAGE,
                    call.function,
                    f"{earlier.function or 'the whole task'} without a key",
                    advice_for_separate_work(earlier.function),
                )
                raise self._run.stop_for_review(f"{short_name(call.function)} with a new key=,")

    def check_without_key(self, call: Note) -> None:
        """Raise NeedsReview if this call, which has no receipt, may have committed as one or more steps."""
        unreached = self._committed_with_key - self.called_with_key
        if call.function in unreached:
            committed = call.function
        # A task that still has steps, or only answers a failure, has not joined them into this function.
        elif unreached and not self.called_with_key and not call.follows_failure:
            committed = min(unreached, key=str)
        else:
            return
        name = short_name(call.function)
        _standard_log.error(REVIEW_MESSAGE, call.function or name, f"{committed} with a key", f"give {name} a key=")
        raise self._run.stop_for_review(f"{name} without key=, after {short_name(committed)} with one,")

    def _has_reached(self, earlier: Note) -> bool:
        """A receipt that names no function is skipped, or stopped at, by any call without a key."""
        return earlier.function in self.called_without_key if earlier.function else bool(self.called_without_key)

    def _is_separate(self, step: Note, earlier: Note) -> bool:
        if earlier.function is None or step.is_of_same_function(earlier):
            return False
        if earlier.function in self._answered_failures and not step.follows_failure:
            return True
        return is_decorated_without_key(earlier.function, earlier.variant)

"""Notices that a deploy has given a key to a function which an earlier attempt has committed without one.

The new key has a new receipt, so the function would run again. But it cannot be skipped either, because the deploy may
have divided its work into several steps. So the task stops for a review.

A task can also call one function both with and without keys. Any of these facts shows that, and lets it go on:

- This attempt has made the call without a key.
- An earlier attempt has called the function with a key too.
- `once` or `first_time` is called on another line of a function whose code has not changed.
- The call without a key has answered a failure that ended its attempt, and this one answers none.
"""

from __future__ import annotations

from functools import cache
from logging import getLogger
from typing import TYPE_CHECKING, Final

from receiver.receipts.callers import is_other_call
from receiver.receipts.functions import defined_key_of, is_other_line, short_name
from receiver.receipts.handling import handled_exception
from receiver.receipts.notes import NO_NOTE, Note
from receiver.receipts.records import receipts

if TYPE_CHECKING:
    from receiver.receipts.runs import Run
    from receiver.receipts.statements import Fetch

_standard_log: Final = getLogger("receiver.once")


class AddedKeys:
    """Checks the calls with a key in one attempt and scope."""

    def __init__(self, run: Run) -> None:
        self._run = run
        self.called_with_key: set[str | None] = set()
        self.accounted_for: set[str | None] = set()
        """The functions for which this attempt has seen one of the first two facts."""
        self._earlier_calls: list[Note] | None = None if run.is_repeated and not run.is_wholly_in_once else []
        self._answered_failures: set[str | None] = set()
        self._is_new_name = cache(Note.is_new_name_of)  # it reads a file, and a task can have many steps

    @property
    def must_read(self) -> bool:
        return self._earlier_calls is None

    def read(self, fetch: Fetch) -> None:
        """Read what earlier attempts have committed without a key.

        `fetch` must not use the step's own transaction. At REPEATABLE READ, a plain query would begin its snapshot
        before it has taken its locks, and a locking one would lock a gap in which other tasks insert.
        """
        step = receipts.step_of(self._run.scope, "")
        values = self._run.columns | {"notes": receipts.keyless_notes_pattern(step), "step": step}
        notes = [
            Note.parse(text)
            for _, attempt_id, text in fetch(receipts.KEYLESS_NOTES, values)
            if attempt_id != self._run.context.attempt_id
        ]
        self._answered_failures = {note.function for note in notes if note.attempt_failed}
        named = [note for note in notes if note.function is not None and not note.attempt_failed]
        self._earlier_calls = [NO_NOTE] if notes and not named else named

    def check_new_step(self, call: Note, key: str) -> None:
        """Raise NeedsReview if this call, whose key has no receipt, may have committed without a key."""
        if any(self._may_repeat(call, key, earlier) for earlier in self._earlier_calls or ()):
            _standard_log.error(
                "once: %s has a key=, but an earlier attempt may have committed its work without one, so the task needs"
                " a review. If the task's work is done, resolve it as succeeded. Otherwise, let the open tasks finish"
                " that have run it with the key, because they would repeat its work. Then deploy it without that key,"
                " and retry",
                call.function,
            )
            raise self._run.stop_for_review(f"{short_name(str(call.function))} with a new key=,")

    def _may_repeat(self, call: Note, key: str, earlier: Note) -> bool:
        if earlier.function is None:  # the whole task was in `once`, or the receipt is from 0.8.0
            return not self.accounted_for
        if earlier.also_with_key or self.accounted_for & {earlier.function, call.function}:
            return False
        if defined_key_of(earlier.function) == key:  # the same function, or an alternative to it
            return True
        if earlier.function != call.function:
            return self._is_new_name(call, earlier)
        if earlier.function in self._answered_failures and handled_exception() is None:
            return False
        return not (is_other_line(earlier.line, call.line) or is_other_call(earlier.callers, call.callers))

"""`first_time` without a `source`: records a step of the running task, so that a later attempt skips it.

The record is a receipt: the same row in `receiver_receipts` that `once` writes (see `receiver.receipts`). It is
inserted in the caller's own transaction. A duplicate key means that an earlier attempt of the task has committed the
step.
"""

from __future__ import annotations

import sys
from types import FrameType
from typing import TYPE_CHECKING, Final

from receiver.dedup.direct_calls import is_direct_call
from receiver.handler.origin import ORIGIN
from receiver.receipts import values
from receiver.receipts.functions import identity_of_frame
from receiver.receipts.notes import Note, describe_key
from receiver.receipts.runs import Run, current_run, logged_error
from receiver.records import receipts

if TYPE_CHECKING:
    from receiver.dedup.connections import Connection

_NEEDS_SOURCE: Final = (
    "first_time needs source and key here, because only a task under `receiver work` has a history of its own; under"
    ' `celery worker` or in a view, write first_time(source="...", key=...) with an id of your own'
)
_GIVE_KEYS: Final = "give each transaction its own, as in first_time(key=...)"


class Step:
    """One call of `first_time` in a task.

    `key` is a tuple with the step's key, or is empty. `content` is a digest. `caller` is the frame that has made the
    call.
    """

    def __init__(self, key: tuple[object, ...], content: str | None, caller: FrameType) -> None:
        self._key = values.key_text(key[0], "first_time") if key else ""
        self._note = Note(function=None if key else identity_of_frame(caller), content=content)
        self._call_site = caller.f_code, caller.f_lineno
        self._follows_failure = sys.exception() is not None
        self._run = current_run(used_by="first_time")
        # The inbox applies a result function once, and nothing repeats a direct call.
        if self._run is None and ORIGIN.get() is None and not is_direct_call(caller):
            raise TypeError(_NEEDS_SOURCE)  # a caller that has forgotten it may take a RuntimeError for a conflict

    def record(self, connection: Connection) -> bool:
        """Insert the receipt, and return whether it is new. Raises RuntimeError, and what stops the attempt."""
        if (run := self._run) is None:
            return True
        run.check_can_have_receipt("first_time")
        # Otherwise, a transaction that records a failure would take the receipt that the work has rolled back.
        if not self._key and self._follows_failure:
            raise logged_error(f"first_time got no key while an exception is being handled; {_GIVE_KEYS}")
        if not self._key and run.places_without_key.setdefault(run.scope, self._call_site) != self._call_site:
            raise logged_error(f"first_time got no key in two places of this task; {_GIVE_KEYS}")
        run.check_before_call(is_step=bool(self._key))
        return self._insert(run, connection, self._key, self._note)

    def _insert(self, run: Run, connection: Connection, key: str, note: Note) -> bool:
        step = receipts.step_of(run.scope, key)
        row = run.columns | {"step": step, "value": "null"} | note.columns(step)
        if connection.insert(receipts.INSERT_WITH_NOTE if any(note) else receipts.INSERT, row):
            # Only a lease that has outlasted the INSERT proves that retention has not removed an earlier receipt.
            run.check_before_commit()
            return True
        rows = connection.fetch(receipts.READ_LOCKING, row | {"note_step": receipts.note_step_of(step)})
        attempt_by_step = {row_step: attempt_id for row_step, attempt_id, _ in rows}
        value_by_step = {row_step: value for row_step, _, value in rows}
        stored = Note.parse(value_by_step.get(receipts.note_step_of(step)))
        is_from_this_attempt = attempt_by_step[step] == run.context.attempt_id
        # Without a key, the receipt can belong to another function. This one then gets a receipt of its own.
        if separate_key := note.separate_key(stored, is_retry=run.is_retry and not is_from_this_attempt):
            return self._insert(run, connection, separate_key, Note(content=note.content))
        if is_from_this_attempt or not run.receipt_cache.mark_used(step):
            raise logged_error(
                f"first_time got {describe_key(key)}, like an earlier call of it or of once in this attempt;"
                f" {_GIVE_KEYS}"
            )
        run.require_same_content(stored.content, note.content, f"first_time got {describe_key(key)}")
        return False

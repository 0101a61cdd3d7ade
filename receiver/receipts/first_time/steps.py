"""`first_time` without a `source`: records a step of the running task, so that a later attempt skips it."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Mapping
from functools import partial
from types import FrameType
from typing import TYPE_CHECKING, Any, Final

from orbit.runtime.settings import SettingsError
from receiver.core.context.origin import ORIGIN
from receiver.receipts import values
from receiver.receipts.call import CURRENT_TRANSACTION
from receiver.receipts.first_time.direct_calls import is_direct_call
from receiver.receipts.functions import identity_of_frame
from receiver.receipts.keyless import Choice, KeylessCalls
from receiver.receipts.notes import Note, describe_key
from receiver.receipts.records import receipts
from receiver.receipts.runs import Run, current_run, logged_error

if TYPE_CHECKING:
    from receiver.receipts.first_time.connections import Connection

_NEEDS_SOURCE: Final = (
    "first_time needs source and key here, because only a task under `receiver work` has a history of its own; under"
    ' `celery worker` or in a view, write first_time(source="...", key=...) with an id of your own'
)
_GIVE_KEYS: Final = "use first_time(key=...), with the same key for alternatives, and different ones for separate work"


class Step:
    """One call of `first_time` in a task.

    `key` is `(the_key,)`, or `()` if the caller has given none. `content` is a digest.
    """

    def __init__(self, key: tuple[object, ...], content: str | None, caller: FrameType) -> None:
        self._key = values.key_text(key[0], "first_time") if key else ""
        self._function = identity_of_frame(caller)
        self._content = content
        self._call_site = caller.f_code, caller.f_lineno
        self._follows_failure = sys.exception() is not None
        self._run = current_run(used_by="first_time")
        # Without a run, no receipt can be written. That is harmless in two cases. If ORIGIN is set, the caller is a
        # result handler, whose transaction commits only once anyway. And if the application has called a task directly
        # or eagerly instead of sending it, nothing repeats that call.
        if self._run is None and ORIGIN.get() is None and not is_direct_call(caller):
            # Not a RuntimeError, which the caller may catch as a conflict of contents, and so miss the mistake.
            raise TypeError(_NEEDS_SOURCE)

    def record(self, connection: Connection) -> bool:
        """Insert the receipt, and return whether it is new.

        Raises RuntimeError for a wrong use. If the attempt must stop, as after a cancellation or during a shutdown of
        its worker, the checks of `run` raise the exception that ends it.
        """
        if (run := self._run) is None or run.is_in_exactly_once:  # the task's own receipt covers the step
            return True
        run.check_can_have_receipt("first_time")
        # A task has one receipt without a key. If the work has failed and an `except` block took that receipt to record
        # the failure, a retry would skip the work.
        if not self._key and self._follows_failure:
            raise logged_error(f"first_time got no key while an exception is being handled; {_GIVE_KEYS}")
        # Two lines without a key would share that receipt too, so the run remembers the first line that has called.
        if not self._key and run.places_without_key.setdefault(run.scope, self._call_site) != self._call_site:
            raise logged_error(f"first_time got no key in two places of this task; {_GIVE_KEYS}")
        calls = KeylessCalls.of(run)
        note = Note(content=self._content) if self._key else calls.begin(self._function, self._content)
        run.check_before_call(is_step=bool(self._key))
        changed_keys = calls.changed_keys
        if changed_keys.must_read and not connection.is_sqlite:
            try:
                changed_keys.read(partial(_fetch_on_own_connection, run, is_async=connection.is_async))
            except SettingsError:  # a worker of a separate Orbit need not know the receiver's database
                changed_keys.read(connection.fetch, locks=True)
        if self._key:
            changed_keys.called_with_key.add(self._function)
        if not self._insert(run, connection, Choice(self._key), note):
            return False
        if self._key:
            changed_keys.check_with_key(Note(self._function, calls.follows_failure(self._function)))
        else:
            changed_keys.check_without_key(note)
        return True

    def _insert(self, run: Run, connection: Connection, choice: Choice, note: Note) -> bool:
        """Insert the receipt, with its note unless that is empty. Return False if the caller must skip the step."""
        key, entry = choice
        step = receipts.step_of(run.scope, key)
        # `first_time` has no return value to store.
        row = run.columns | {"step": step, "value": "null"} | note.columns(step)
        # Inside `once`, a later attempt skips the outer call, and so never reaches this step.
        if self._key and CURRENT_TRANSACTION.get() is None:
            row |= KeylessCalls.of(run).changed_keys.name_columns(self._function, step)
        if connection.insert(receipts.insert_for(row), row):
            if entry is not None:
                connection.fetch(receipts.INSERT, entry)  # here, a duplicate key is an error
            # A worker that was frozen may have lost the task long ago, and retention may have deleted the receipts of
            # the attempt that finished it. So the INSERT only proves anything if this attempt still has its lease now.
            run.check_before_commit()
            return True
        rows = connection.fetch(receipts.READ_LOCKING, row | {"note_step": receipts.note_step_of(step)})
        attempt_by_step = {row_step: attempt_id for row_step, attempt_id, _ in rows}
        value_by_step = {row_step: value for row_step, _, value in rows}
        stored = Note.parse(value_by_step.get(receipts.note_step_of(step)))
        is_from_this_attempt = attempt_by_step[step] == run.context.attempt_id
        if note.function is not None:
            other = KeylessCalls.of(run).choose(note, stored, connection.fetch, is_own=is_from_this_attempt, locks=True)
            if other.key:
                return self._insert(run, connection, other, Note(content=note.content))
        # This attempt has already written or skipped the step, so the task uses one key for two pieces of work.
        if is_from_this_attempt or not run.receipt_cache.mark_used(step):
            raise logged_error(
                f"first_time got {describe_key(key)}, like an earlier call of it or of once in this attempt;"
                f" {_GIVE_KEYS}"
            )
        run.require_same_content(stored.content, note.content, f"first_time got {describe_key(key)}")
        return False


def _fetch_on_own_connection(run: Run, sql: str, parameters: Mapping[str, Any], *, is_async: bool) -> list[Any]:
    """Read outside of the caller's transaction. Raises ConnectionError and SettingsError."""
    fetch = partial(run.own_connections().fetch, sql, parameters, ConnectionError)
    if not is_async:
        return fetch()
    from sqlalchemy.util import await_only

    return await_only(asyncio.to_thread(fetch))

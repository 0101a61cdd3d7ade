"""In a replay, compare a function's value with the one that its lost call has returned.

The task's result, and the later steps of its chain, have the first value. If that was an id, it may now be that of
another row. So a call with another value commits a row of the outbox that makes them wait for an operator; see
`receiver.core.setup.lost_orders`.
"""

from __future__ import annotations

import hashlib
from typing import TYPE_CHECKING, Final

import msgspec

from orbit.protocol.limits import Limits
from orbit.protocol.marker import awaits_body
from orbit.sdk.usercode.results import TooLarge, Unfit, text_of
from receiver.app.once import LOST_SUCCESS
from receiver.core.records.outbox.transitions import HOLD_RESULT_TEXT
from receiver.encryption.cipher import Damaged, KeyMissing
from receiver.flows.outcome import strip_outcome

if TYPE_CHECKING:
    from orbit.protocol.events.event import Event
    from receiver.exactly_once.transaction import TaskTransaction

IGNORED: Final = "$ignored"
"""The value of a Celery task that has raised Ignore is a dict with only this key. It has the replacement, or None."""

_LIMITS: Final = Limits()


def hold_result_if_it_differs(tx: TaskTransaction, value: object) -> None:
    """Call it before the COMMIT. Outside of a replay, it does nothing."""
    if (event := LOST_SUCCESS.get()) is None or value is None or _is_only_ignored(value) or _shows(event, value):
        return
    if event.key is None:
        raise RuntimeError("the task returns another value than before the restore, and has no key to hold its result")
    row = {"key": event.key, "queue_id": event.queue_id, "handler": event.handler, "task_id": event.task_id}
    tx.connection.exec_driver_sql(HOLD_RESULT_TEXT, row)


def digest_of(value: object) -> dict[str, str] | None:
    """Return what a result has in place of a value that it leaves out, as with Celery's `ignore_result`."""
    try:
        text = msgspec.json.encode(value, order="deterministic")
    except (TypeError, ValueError):
        return None
    return None if value is None else {"value_sha256": hashlib.sha256(text).hexdigest()}


def _is_only_ignored(value: object) -> bool:
    return type(value) is dict and value.keys() == {IGNORED} and value[IGNORED] is None


def _shows(event: Event, value: object) -> bool:
    """A result that has neither the value nor its digest counts as different."""
    try:
        text = None if awaits_body(event.task_id, event.result) else strip_outcome(event).result
        if text is None:
            return False
        shown = msgspec.json.decode(text)
        return bool(shown == digest_of(value) or shown == msgspec.json.decode(text_of(value, _LIMITS) or ""))
    except (TooLarge, Unfit, KeyMissing, Damaged):
        return False

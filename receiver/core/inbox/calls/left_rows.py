"""Holds the results whose calls have written rows that no rollback undoes, as in a table of MyISAM. No I/O.

Each repetition would double those rows. MySQL only tells of them afterwards, by a warning of the rollback. So those
results wait for an operator, and the process makes no further call for their types of task.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from receiver.core.inbox.outcome import HandlerFailed

if TYPE_CHECKING:
    from orbit.protocol.events.event import Event
    from receiver.core.inbox.calls.profile import CallProfile

NO_ROLLBACK_ADVICE: Final = (
    "a table without rollback, such as one of MyISAM, was written, perhaps by a trigger: change its engine to InnoDB"
    " (`receiver doctor` names it)"
)
_EXCEPTION: Final = "RowsNotRolledBack"
CAUSE_PATTERN: Final = f"%{_EXCEPTION} at %"
"""For LIKE on the quarantine's `detail`. It is stored, so it must not change."""


def rows_left(event: Event, line: str) -> HandlerFailed:
    reason = (
        f"{NO_ROLLBACK_ADVICE}. Undo the rows that this result has left there, perhaps in several calls, and store it"
        " with `receiver quarantine retry DELIVERY_ID`"
    )
    return HandlerFailed(event.event_id, _EXCEPTION, line, None, reason)


def refusal_of_call(event: Event, profile: CallProfile, line: str) -> HandlerFailed:
    """Return why no call is made for a type of task that has left rows."""
    if event.event_id in profile.events_with_rows_left:
        return rows_left(event, line)
    reason = f"{NO_ROLLBACK_ADVICE}, and restart the receiver. This result has written nothing"
    return HandlerFailed(event.event_id, "TableWithoutRollback", line, None, reason)


def still_held(event: Event, detail: str) -> HandlerFailed:
    """Return the same failure as the quarantine has in `detail`, so that its cause stays."""
    return rows_left(event, detail.partition(f"{_EXCEPTION} at ")[2].partition(": ")[0])

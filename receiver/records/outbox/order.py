"""The place of a new row in the relay's line, and how late a waiting row is. No I/O.

Relays of all releases send the rows in the order of `due_at`. A new row is due at once, and its `due_at` lies before
its `created_at` by a head start:

- An hour, less the task's delay. So a task stands where one without a delay would, had it been written when that delay
  ends, and what is due goes before a backlog of reminders.
- A day for each step of priority, unless the task is delayed by an hour or more, and so has no reason to overtake.

Rows of releases up to 0.6.0 only have the days.
"""

from __future__ import annotations

from datetime import timedelta
from typing import TYPE_CHECKING, Final

from orbit.protocol.http.submission import available_at

if TYPE_CHECKING:
    from datetime import datetime

    from orbit.protocol.http.tasks import SubmitTask

PRIORITY_STEP: Final = timedelta(days=1)
HORIZON: Final = timedelta(hours=1)
"""The longest time for which a delay lets later tasks of the same priority overtake."""
_SECOND: Final = timedelta(seconds=1)


def head_start_s(task: SubmitTask, now: datetime) -> int:
    """Return the head start of a task that is written `now`, which is in UTC and has no zone.

    It is never a whole number of days, so that `lateness` can tell the row from one of an earlier release.
    """
    delay = (available_at(task, now) - now) // _SECOND * _SECOND
    if delay >= HORIZON:
        return 1
    return (task.priority * PRIORITY_STEP + HORIZON - delay) // _SECOND


def lateness(created_at: datetime, due_at: datetime, now: datetime, *, sent_at: datetime, lease_s: float) -> timedelta:
    """Return for how long a waiting row should have been sent. `sent_at` is when a relay last submitted a row.

    This is the row's age, less the time for which it was meant to let others go first. That excuse only holds while
    others do go, so that a relay that has stopped is noticed even if only reminders wait.
    """
    age, head_start = now - created_at, created_at - due_at
    excused = timedelta(0)
    if 0 < (due_at - now).total_seconds() <= lease_s:
        excused = age  # a relay is sending it, and the claim has replaced its head start
    elif head_start > timedelta(0) and timedelta(0) < head_start % PRIORITY_STEP <= HORIZON:
        excused = HORIZON - head_start % PRIORITY_STEP
    return min(age, max(age - excused, now - sent_at))

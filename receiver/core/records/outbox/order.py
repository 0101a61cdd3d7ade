"""Compute the order in which the relay sends the outbox's rows, and how late a waiting row is. No I/O.

Relays of all releases send the rows in the order of `due_at`. A new row is due at once, so priority is expressed by
backdating it: its `due_at` lies before its `created_at` by a *head start*. That is the sum of two parts:

- An hour, less the task's delay. A delayed task thus has the place of an undelayed one that is written when the delay
  ends, and tasks that are due now go before a backlog of delayed ones, such as reminders.
- A day for each step of priority, unless the task is delayed by an hour or more, and so has no reason to overtake.

The delay itself is enforced by Orbit, to which the relay submits the row.

In rows that releases up to 0.6.0 have written, the head start only has the days for the priority.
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

    It is never a whole number of days, not even 0, so that `lateness` can tell the row from one of an earlier release.
    That is why a task with a long delay gets 1 second.
    """
    delay = (available_at(task, now) - now) // _SECOND * _SECOND
    if delay >= HORIZON:
        return 1
    return (task.priority * PRIORITY_STEP + HORIZON - delay) // _SECOND


def lateness(created_at: datetime, due_at: datetime, now: datetime, *, sent_at: datetime, lease_s: float) -> timedelta:
    """Return by how much a waiting row is overdue, for monitoring. `sent_at` is when a relay last submitted any row.

    This is the row's age, less the *excused* time for which it was meant to let other rows go first. But a row is
    always at least as late as the time since `sent_at`, up to its age. So a relay that has stopped is noticed even if
    only delayed tasks wait.
    """
    age, head_start = now - created_at, created_at - due_at
    excused = timedelta(0)
    if 0 < (due_at - now).total_seconds() <= lease_s:
        excused = age  # a relay is sending it, and the claim has replaced its head start
    elif head_start > timedelta(0) and timedelta(0) < head_start % PRIORITY_STEP <= HORIZON:
        # Without the days for the priority, the head start is HORIZON less the delay. So this is the task's delay.
        excused = HORIZON - head_start % PRIORITY_STEP
    return min(age, max(age - excused, now - sent_at))

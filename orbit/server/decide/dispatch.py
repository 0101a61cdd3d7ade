"""Decide how many tasks may be assigned, and to which time window a start belongs. No I/O."""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import Final

PRIORITY_MAX: Final = 9
AGE_S: Final = 30
"""The priority of a waiting task grows by one after each such period, in seconds."""

_FIRST_WINDOW: Final = datetime(1970, 1, 1)  # noqa: DTZ001 - as the database gives times


def rank_of(priority: int, available_at: datetime, now: datetime) -> int:
    """Return the priority of a task that is due, with what it has gained by waiting."""
    return min(PRIORITY_MAX, priority + int((now - available_at).total_seconds()) // AGE_S)


def window_start(now: datetime, window_ms: int) -> datetime:
    """Return the beginning of the current window. The windows follow each other without gaps since 1970."""
    return now - (now - _FIRST_WINDOW) % timedelta(milliseconds=window_ms)


def room_of(
    room: int, *, concurrency_limit: int | None, opened: int, start_limit: int | None, starts: int, unstarted: int
) -> int:
    """Return how many tasks the queue's limits allow to assign.

    `opened` counts the unfinished attempts of the queue, `unstarted` those of them that have not started, and `starts`
    the starts in this window. Tasks that cannot start in this window are not assigned, because their leases could
    expire while they wait, and each would lose an attempt. So an attempt from an earlier window keeps its place too,
    even though its worker may be dead. The limit itself is checked at each start.
    """
    if concurrency_limit is not None:
        room = min(room, concurrency_limit - opened)
    if start_limit is not None:
        room = min(room, start_limit - starts - unstarted)
    return max(0, room)

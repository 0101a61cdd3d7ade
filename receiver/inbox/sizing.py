"""Chooses how many events share a transaction. No I/O.

A group saves round trips and commits, but keeps the row locks of its first call until its last one has returned, and
takes them in no particular order. The application waits for these rows, and can lose a deadlock against the group.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final

from receiver.inbox.calls import GROUP_LIMIT_S
from receiver.inbox.decision import LARGEST_GROUP

if TYPE_CHECKING:
    from orbit.protocol.events.event import Event
    from receiver.inbox.calls import Function, HandlerCalls

HOLD_TARGET_S: Final = 0.025
"""How long the calls for single events should take in one transaction. Waits for locks count, so groups shrink when
their rows are busy."""
GROUP_TARGET_S: Final = 0.25
"""How long a whole group should take, with its batch functions and `on_commit` callbacks. Callbacks hold no locks, and
a batch function takes nearly as long for few events as for many, so HOLD_TARGET_S would only cost them throughput."""
FIRST_GROUP: Final = 8
SHORT_TRY_S: Final = 0.05
"""The least time for an event in a short try. Our timer enforces it, because MySQL's lock timeout is at least 1 s."""
COMMITS_TO_DOUBLE: Final = 256
"""The commits that make up for one deadlock. Where size causes deadlocks, they settle at one in so many groups."""

_SMOOTHING: Final = 1 / 8
"""The weight of the newest call in a mean, so that one wait for a lock does not decide the size."""
_MAX_TYPES: Final = 10_000
"""Anybody who submits a task chooses its type, so the times by type need a bound."""


class DeadlockLimit:
    """The most events that the handler may get in a transaction. A deadlock halves it, and commits raise it slowly."""

    def __init__(self, largest: int = LARGEST_GROUP) -> None:
        self._largest = largest
        self._limit = float(largest)

    @property
    def events(self) -> int:
        return math.floor(self._limit)

    def note_deadlock(self, group_size: int) -> None:
        """Fall to half the size of the victim. Further victims that began before it lower nothing twice."""
        self._limit = max(1.0, min(self._limit, group_size / 2))

    def note_commit(self) -> None:
        """Grow after a transaction in which the handler has run."""
        self._limit = min(self._largest, self._limit * 2 ** (1 / COMMITS_TO_DOUBLE))


class CallTimes(dict[str | None, float]):
    """The seconds for one event, by type of task. `weight` is the share of the newest call in each value."""

    def __init__(self, weight: float = _SMOOTHING) -> None:
        super().__init__()
        self._weight = weight

    def note(self, calls: HandlerCalls) -> None:
        if len(self) > _MAX_TYPES:
            self.clear()
        for event, took_s in calls.returned:
            before_s = self.get(event.handler, took_s)
            self[event.handler] = before_s + self._weight * (took_s - before_s)


class GroupSizer:
    """Measures how fast the handler is, and says from that how much of a group an event fills.

    The sizers of a queue share `mean_times`, because a call that outlasts GROUP_LIMIT_S only returns when it is
    repeated alone, at a low priority.
    """

    def __init__(self, deadlock_limit: DeadlockLimit, mean_times: CallTimes) -> None:
        self._deadlock_limit = deadlock_limit
        self._group_size = FIRST_GROUP
        self._s_per_event = 0.0
        self._mean_times = mean_times
        self._last_times = CallTimes(weight=1)

    def largest_group(self, event: Event, function: Function | None) -> int:
        """Return how many events like this one make a full group. One without a `function` locks no user's row."""
        if function is None:
            return self._group_size
        size = min(self._group_size, self._deadlock_limit.events)
        if function.batch:
            return size
        mean_s = self._mean_times.get(event.handler)
        return min(size, FIRST_GROUP if mean_s is None else _count_within(HOLD_TARGET_S, mean_s))

    def short_try_s(self, event: Event) -> float:
        """Return the time after which the call for an event is unusually long.

        With the average alone, quick results of other tasks would make every call of a slow function look blocked.
        """
        return max(SHORT_TRY_S, 4 * max(self._s_per_event, self._last_times.get(event.handler, 0.0)))

    def update(self, calls: HandlerCalls, error: Exception | None) -> None:
        self._mean_times.note(calls)
        self._last_times.note(calls)
        if error is None and calls.returned:
            self._deadlock_limit.note_commit()
        if calls.handled_events:
            self._s_per_event = calls.took_s / calls.handled_events
        if error is None and calls.handled_events:
            limit_by_time = _count_within(GROUP_TARGET_S, self._s_per_event)
            self._group_size = min(LARGEST_GROUP, limit_by_time, 2 * self._group_size)
        elif calls.overrun is not None:
            # Scale what the group managed within the limit down to the target.
            self._group_size = int(calls.handled_events * GROUP_TARGET_S / GROUP_LIMIT_S)
        elif calls.current:  # all calls before the failing one were in vain
            self._group_size //= 2
        self._group_size = max(1, self._group_size)


def _count_within(target_s: float, each_s: float) -> int:
    return max(1, int(target_s / max(each_s, 1e-6)))

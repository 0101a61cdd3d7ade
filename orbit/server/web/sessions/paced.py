"""Pushes assignments no faster than the worker reads them.

The SDK keeps a few unread assignments, and ends the connection if there are more. A worker
has certainly read an assignment when it asks to start the attempt. So the others wait here until it does.

They are sent even if the worker has announced a smaller capacity or a drain meanwhile. They belong to it, and without a
start, each would lose an attempt, which is the only one of most tasks. A worker that has ended all its attempts gets
nothing more, because the next assignment is sent before the answer to a start.
"""

from __future__ import annotations

from collections import deque
from dataclasses import replace
from datetime import timedelta
from typing import TYPE_CHECKING, Final

from orbit.runtime import lease_clock

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection

    from orbit.protocol.worker.assignment import Assignment

NOTICED_S: Final = 0.1
"""A shorter wait in the node does not matter, because clients stop their work with a larger margin."""


class AssignmentPacer:
    """The assignments of one session that the worker may not have read, at most `most`, and those that wait.

    `send` sends one to the worker. All methods raise what it raises.
    """

    def __init__(self, most: int, send: Callable[[Assignment], Awaitable[None]]) -> None:
        self._most = most
        self._send = send
        self._unread: set[str] = set()
        self._waiting: deque[tuple[Assignment, float]] = deque()

    @property
    def waits(self) -> bool:
        """Whether there are assignments that the worker has no room for."""
        return bool(self._waiting)

    async def push(self, assignment: Assignment) -> None:
        """Send an assignment, or keep it until the worker has read earlier ones."""
        self._waiting.append((assignment, lease_clock.now()))
        await self._send_some()

    async def read(self, attempt_id: str) -> None:
        """Record that the worker has read this assignment, and send those that waited for it."""
        self._unread.discard(attempt_id)
        await self._send_some()

    async def only(self, unstarted: Collection[str]) -> None:
        """Forget the attempts that are not in `unstarted`. They are over, perhaps without any message of the worker."""
        self._unread.intersection_update(unstarted)
        self._waiting = deque(entry for entry in self._waiting if entry[0].attempt.attempt_id in unstarted)
        await self._send_some()

    async def _send_some(self) -> None:
        while self._waiting and len(self._unread) < self._most:
            assignment, since = self._waiting.popleft()
            self._unread.add(assignment.attempt.attempt_id)
            await self._send(_aged(assignment, lease_clock.now() - since))


def _aged(assignment: Assignment, waited_s: float) -> Assignment:
    """Return the assignment as it is after this time.

    The worker measures the rest of the lease from the moment when the message arrives.
    """
    if waited_s < NOTICED_S:
        return assignment
    lease = assignment.lease
    now = lease.server_time + timedelta(seconds=waited_s)
    if lease.lease_until is not None:
        now = min(now, lease.lease_until)
    return replace(assignment, lease=replace(lease, server_time=now))

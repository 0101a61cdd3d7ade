"""What a worker, its fork server and its children tell each other. They are one program, so they can use pickle."""

from __future__ import annotations

import math
import mmap
import pickle
import socket
import struct
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from orbit.runtime.process.pairs import private_pair
from orbit.sdk.runner.rules import CLEANUP_S

if TYPE_CHECKING:
    from orbit.protocol.worker.assignment import AssignedTask
    from orbit.sdk.runner.outcome import HandlerOutcome

_LENGTH: Final = struct.Struct("I")
_READ_BYTES: Final = 64 * 1024


class Job(NamedTuple):
    """An attempt for a child. `deadline` is the end of its time."""

    task: AssignedTask
    attempt_id: str
    deadline: float


class Done(NamedTuple):
    """A child's answer to a job. A child that `needs_recycling` takes no further job, and is replaced.

    After a time limit, it can have threads or connections that are still at work. The answer then `awaits_exit`.
    """

    outcome: HandlerOutcome
    ended_at: float
    needs_recycling: bool
    awaits_exit: bool


class Exit(NamedTuple):
    """The fork server's notice that a slot has no child any more.

    `code` is negative for a signal, and None if the system has refused the fork. `killed` is true if the server did it.
    """

    slot: int
    code: int | None
    killed: bool = False


def frame(message: object) -> bytes:
    """Return the bytes to send."""
    data = pickle.dumps(message, pickle.HIGHEST_PROTOCOL)
    return _LENGTH.pack(len(data)) + data


class Reader:
    """Reads messages from a socket, blocking or not."""

    def __init__(self, link: socket.socket) -> None:
        self._link = link
        self._read = bytearray()

    def next(self) -> Any:
        """Return the next message. Raises BlockingIOError if it is not complete yet, and EOFError."""
        while (end := self._end()) is None:
            try:
                data = self._link.recv(_READ_BYTES)
            except ConnectionError:
                raise EOFError from None
            if not data:
                raise EOFError
            self._read += data
        message = pickle.loads(self._read[_LENGTH.size : end])  # noqa: S301 - from a fork of this process
        del self._read[:end]
        return message

    def _end(self) -> int | None:
        if len(self._read) < _LENGTH.size:
            return None
        end: int = _LENGTH.size + _LENGTH.unpack_from(self._read)[0]
        return end if end <= len(self._read) else None


class Times:
    """For each slot, when its child is to be interrupted and killed, on the lease clock. Forks share this memory.

    So each task sets and clears its times without a message. The worker writes `interrupt` and `kill`. The child writes
    `soft` and `hard`, which are the handler's own limits.
    """

    def __init__(self, slots: int) -> None:
        self.interrupt, self.kill, self.soft, self.hard = (
            memoryview(mmap.mmap(-1, 8 * slots)).cast("d") for _ in range(4)
        )
        for slot in range(slots):
            self.set(slot)
            self.set_own(slot)
        self._draining = mmap.mmap(-1, 1)

    def begin_drain(self) -> None:
        """Tell all children that the worker waits for their handlers to end."""
        self._draining[0] = 1

    def is_draining(self) -> bool:
        """Whether the worker has called `begin_drain`."""
        return bool(self._draining[0])

    def set_own(self, slot: int, soft_at: float = math.inf, hard_at: float = math.inf) -> None:
        """Set the handler's own limits, by default to never."""
        self.soft[slot], self.hard[slot] = soft_at, hard_at

    def has_task(self, slot: int) -> bool:
        """Whether a lease limits the child. For a task that was told to stop, that lasts until the child is gone."""
        return self.interrupt[slot] < math.inf

    def interrupt_at(self, slot: int) -> float:
        """Return when the child is to be interrupted, for any reason."""
        return min(self.interrupt[slot], self.hard[slot])

    def kill_at(self, slot: int) -> float:
        """Return when the child is to be killed, for any reason."""
        return min(self.kill[slot], self.hard[slot] + CLEANUP_S)

    def set(self, slot: int, interrupt_at: float = math.inf, kill_at: float = math.inf) -> None:
        """Set both times, by default to never."""
        self.interrupt[slot], self.kill[slot] = interrupt_at, kill_at


def socket_pair() -> tuple[socket.socket, socket.socket]:
    """Return the worker's end, which never blocks, and the other end, which has no time limit."""
    ours, theirs = private_pair()
    ours.setblocking(False)
    theirs.setblocking(True)  # the application may have set a default timeout
    return ours, theirs

"""What this package's cleanups share: a base class, and helpers for small transactions with pauses between them."""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Protocol, TypeVar

from msgspec import UNSET

from orbit.runtime.progress import idle
from orbit.sdk import TaskState
from receiver.core.records.access import RowReader
from receiver.core.records.outbox import pruning as outbox
from receiver.core.records.outbox.rows import CALL_TIMEOUT_S, Outbox
from receiver.core.retention.removal import split_into_batches

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.mysql.transaction import Transaction
    from orbit.sdk import OrbitClient
    from receiver.core.records.outbox.rows import OutboxEntry

T = TypeVar("T")


class Commit(Protocol):
    """Runs a transaction with an account that may delete."""

    def __call__(self, work: Callable[[Transaction], Awaitable[T]], /) -> Awaitable[T]:
        """Return what `work` has returned, after the COMMIT."""


async def run_paced(operation: Awaitable[T]) -> T:
    """Await an operation, and then pause for half as long as it took, so that a busy database gets less work."""
    started_at = time.monotonic()
    result = await operation
    with idle():  # this is long if the process was frozen during the operation
        await asyncio.sleep((time.monotonic() - started_at) / 2)
    return result


async def split_outbox_entries(rows: RowReader, entries: Sequence[OutboxEntry]) -> list[list[OutboxEntry]]:
    """Split outbox rows, by their sizes, into batches for one transaction each. Raises NotCommitted. Safe to cancel."""
    size_of = await outbox.read_request_sizes(rows, [entry.key for entry in entries])
    return list(split_into_batches((entry, size_of[entry.key]) for entry in entries))


async def can_still_run(client: OrbitClient, key: str) -> bool:
    """Whether Orbit has a task with this key that has not succeeded, and so may run or be retried. Safe to cancel.

    Only Orbit knows, because an operator's retry there has no row of its own in the outbox.
    """
    page = await client.find_tasks(key)
    # If there is a further page, it is not read, and counts as having such a task.
    return page.next is not UNSET or any(task.state is not TaskState.SUCCEEDED for task in page.tasks)


class Cleanup:
    """The base class of the cleanups that delete old rows of the client's queue.

    `lane` is only used for reading. The methods of subclasses raise OrbitError and DatabaseError, and are safe to
    cancel and to repeat.
    """

    def __init__(self, client: OrbitClient, lane: Lane | LanePool, commit: Commit) -> None:
        self._client = client
        self._commit = commit
        self._queue_id = client.credentials.queue_id
        self._rows = RowReader(lane, {"queue_id": self._queue_id}, CALL_TIMEOUT_S)
        self._outbox = Outbox(lane, self._queue_id)

    async def _repeat(self, delete: Callable[[Transaction], Awaitable[int]]) -> None:
        while await run_paced(self._commit(delete)):
            pass

"""Compare the outbox with the platform: report the tasks that Orbit has confirmed and then lost."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from receiver.repair.verify.rules import Fault, Problem
from receiver.restore.lost_tasks import MayNotAsk, lost_tasks

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable

    from orbit.sdk import OrbitClient
    from receiver.records.outbox.rows import Outbox

_LOST: Final = "Orbit has confirmed this task, but does not have it, as after a restore; run: receiver outbox resubmit"


async def compare_outbox(
    client: OrbitClient, outbox: Outbox, removed_until: Callable[[], Awaitable[str | None]]
) -> AsyncIterator[list[Fault]]:
    """Yield a fault for each lost task, page by page. Raises OrbitError and NotCommitted. Safe to cancel."""
    try:
        async for page in lost_tasks(client, outbox, removed_until):
            yield [Fault(Problem.TASK_LOST, _LOST, one.task_id, key=one.key) for one in page]
    except MayNotAsk as error:
        yield [Fault(Problem.NOT_COMPARED, str(error))]

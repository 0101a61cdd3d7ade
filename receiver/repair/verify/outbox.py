"""Compare the outbox with the platform: find the tasks that Orbit has confirmed and then lost."""

from __future__ import annotations

import asyncio
from datetime import UTC
from typing import TYPE_CHECKING, Final

from orbit.protocol.json.values import parse_time
from orbit.sdk import HTTPError, InvalidRequest
from receiver.repair.verify.rules import Fault, Problem

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable

    from orbit.sdk import OrbitClient
    from receiver.outbox.rows import Entry, Outbox

_LOST: Final = "Orbit has confirmed this task, but does not have it, as after a restore; run: receiver outbox resubmit"
_DENIED: Final = "tasks of the outbox have no result yet, and asking whether Orbit has them needs tasks:read"


async def lost_tasks(
    client: OrbitClient, outbox: Outbox, removed_until: Callable[[], Awaitable[str | None]]
) -> AsyncIterator[list[Fault]]:
    """Find the submitted tasks that have no stored result and that Orbit does not have. Yield them page by page.

    A task that Orbit's retention may have removed is not lost. Raises OrbitError and NotCommitted. Safe to cancel.
    """
    async for entries in outbox.unanswered():
        # The client joins these calls into a few requests.
        codes = await asyncio.gather(*(_refusal(client, one) for one in entries))
        if "PERMISSION_DENIED" in codes:
            yield [Fault(Problem.NOT_COMPARED, _DENIED)]
            return
        unknown = [one for one, code in zip(entries, codes, strict=True) if code]
        # Asked afterwards, because retention goes on meanwhile.
        if unknown and (until := await removed_until()):
            removed = parse_time(until, "removed_until")
            unknown = [one for one in unknown if one.created_at.replace(tzinfo=UTC) > removed]
        yield [Fault(Problem.TASK_LOST, _LOST, one.task_id, key=one.key) for one in unknown]


async def _refusal(client: OrbitClient, entry: Entry) -> str | None:
    """Return None if Orbit has the task, and otherwise its error code: NOT_FOUND or PERMISSION_DENIED."""
    try:
        await client.get_task(entry.task_id or "")
    except InvalidRequest:  # somebody has changed the id, and submitting the task again brings it back
        return "NOT_FOUND"
    except HTTPError as error:
        if error.code not in {"NOT_FOUND", "PERMISSION_DENIED"}:
            raise
        return error.code
    return None

"""Read the tasks with one id of Celery as one history: the first call, its retries, and those that people made."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from msgspec import UNSET

from orbit.protocol import celery
from orbit.protocol.http.celery import CeleryCall, CeleryFailure, CeleryHistory
from orbit.protocol.http.tasks import Uncommitted
from orbit.server.records import celery as sql
from orbit.server.records import task_reads
from orbit.server.services.responses import named
from orbit.server.services.tasks.listing import summaries

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit.mysql.transaction import Transaction
    from orbit.server.platform import Platform
    from orbit.server.services.caller import Caller

TASKS_MOST: Final = 50


async def get_history(platform: Platform, caller: Caller, celery_id: str) -> CeleryHistory:
    """Read a history among the application's tasks on the caller's queue. Safe to cancel."""
    return await platform.read(lambda tx: read_history(tx, celery_id, caller.queue_id, caller.application_id))


async def read_history(
    tx: Transaction, celery_id: str, queue_id: str, application_id: str, about: str | None = None
) -> CeleryHistory:
    """Read a history, with the call and the last exception of its newest task, or of the task `about`."""
    found = await sql.find(tx, celery_id, queue_id, application_id)
    newest_first = [task.task_id for task in found if task.handler not in celery.ANNOUNCEMENTS]
    if not newest_first:
        call = CeleryCall() if about is None else celery.call_in(await _payload(tx, about))
        return CeleryHistory(celery_id=celery_id, tasks=[], call=call)
    about = about or newest_first[0]
    rows = named(task_reads.OUTLINE, await tx.fetch(task_reads.OUTLINES, {"task_ids": newest_first[:TASKS_MOST]}))
    tasks = await summaries(tx, sorted(rows, key=lambda row: (row["created_at"], row["task_id"])))
    call = celery.call_in(await _payload(tx, about))
    if call.retries:
        call = celery.with_arguments_of(celery.call_in(await _payload(tx, newest_first[-1])), call)
    if any(task.task_id == about and task.uncommitted is Uncommitted.DISCARDED for task in tasks):
        failure = await _failure_of_body(tx, about, found)
    else:
        up_to_it = newest_first[newest_first.index(about) :] if about in newest_first else [about]
        row = await tx.fetch_one(sql.LAST_EXCEPTION, {"task_ids": up_to_it[:TASKS_MOST]})
        failure = None if row is None else celery.failure_in_result(*row)
    return CeleryHistory(
        celery_id=celery_id,
        tasks=tasks,
        call=call,
        has_earlier=len(newest_first) > TASKS_MOST,
        failure=failure or UNSET,
    )


async def _failure_of_body(tx: Transaction, task_id: str, newest_first: Sequence[sql.Found]) -> CeleryFailure | None:
    """A body runs outside of any attempt, so its exception is only in the announcement that follows its task."""
    place = [task.task_id for task in newest_first].index(task_id)
    if place == 0 or newest_first[place - 1].handler not in celery.ANNOUNCEMENTS:
        return None
    return celery.failure_in_announcement(task_id, await _payload(tx, newest_first[place - 1].task_id))


async def _payload(tx: Transaction, task_id: str) -> str:
    """It is empty if the task has just been removed."""
    row = await tx.fetch_one(sql.PAYLOAD, {"task_id": task_id})
    return "" if row is None else str(row[0])

"""Find the Celery tasks with an id `SOURCE:KEY` whose message was sent again, so that a retry would double its work.

Only the receiver's database knows that. Without it, a later task with the same id is the best sign that Orbit has.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import Final

import click

from orbit.cli.bulk import PATIENCE_S, Plan
from orbit.cli.run import fail, say
from orbit.protocol.errors import ErrorCode
from orbit.sdk import HTTPError, OrbitClient
from orbit.sdk.http.waiting import patiently
from orbit.sdk.task_ids import history_of
from orbit.terminal.lines import printable

_SKIPPED: Final = "sent again, so another task may have done the work; to retry one anyway, give its id and --again"


async def skip_resent(client: OrbitClient, plan: Plan) -> None:
    """Take such tasks out of a plan, and name each. Safe to cancel."""
    for task_id in await _find_resent(client, plan.celery_ids):
        say(f"{printable(plan.celery_ids[task_id])} was sent again after the task {task_id}")
        del plan.tasks[task_id]
        plan.skipped[_SKIPPED] += 1


async def refuse_resent(client: OrbitClient, task_id: str) -> None:
    """End the command if this is such a task. Safe to cancel."""
    plan = Plan()
    try:
        plan.add(await client.get_task(task_id), None)
    except HTTPError as error:
        # The retry needs no permission to read, and reports an unknown task itself.
        if error.permission is None and error.code != ErrorCode.NOT_FOUND:
            raise
    if await _find_resent(client, plan.celery_ids):
        fail(
            f"{printable(plan.celery_ids[task_id])} was sent again, so another task may have done the work. A retry"
            " repeats it, even inside `once`; to retry all the same, add --again"
        )


async def _find_resent(client: OrbitClient, celery_ids: Mapping[str, str]) -> list[str]:
    task_ids = [task_id for task_id, celery_id in celery_ids.items() if ":" in celery_id]
    if not task_ids:
        return []
    receiver = click.get_current_context().obj
    found = None if receiver is None else await receiver.find_resent(client, task_ids)
    resent, gaps = found or (set(), {"the messages can only be searched with ORBIT_RECEIVER_DSN"})
    if gaps:
        say(f"warning: tasks whose message was resent may be included, because {'; '.join(sorted(gaps))}")
        resent |= {task_id for task_id in task_ids if await _has_later_task(client, task_id, celery_ids[task_id])}
    return [task_id for task_id in task_ids if task_id in resent]


async def _has_later_task(client: OrbitClient, task_id: str, celery_id: str) -> bool:
    history = await patiently(partial(history_of, client, celery_id), PATIENCE_S)
    return history is not None and history.tasks[-1].task_id != task_id

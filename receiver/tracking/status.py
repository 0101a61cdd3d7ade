"""The fields of `receiver status` that come from the summary of all tasks."""

import asyncio
from collections.abc import Awaitable
from dataclasses import replace
from typing import Any

from orbit.mysql.errors import DatabaseError
from orbit.mysql.pool import LanePool
from orbit.sdk import OrbitClient, OrbitError
from receiver.core.explanations import explain_error
from receiver.core.observe.survey import QUERY_TIMEOUT_S, Survey, non_empty_fields
from receiver.core.observe.unanswered import Unanswered
from receiver.core.settings import ConsumeSettings
from receiver.tracking.reader import TaskReader
from receiver.tracking.state import DisplayState
from receiver.tracking.summary import TasksOverview, decide_verdict, read_summary


async def summarize(
    settings: ConsumeSettings, client: OrbitClient, failed_lookup: Unanswered | None, survey: Awaitable[Survey]
) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the two groups of fields that `Feature.summarize` describes. Safe to cancel."""
    if isinstance(overview := failed_lookup or await _read_overview(settings, client), Unanswered):
        return {}, {"left_out": [f"The failed tasks and the verdict are left out: {overview.reason}"]}
    (summary, reader), surveyed = overview, await survey
    summary = summary.with_failed_results(surveyed.backlog)
    failed = [group for group in summary.groups if group.state is DisplayState.FAILED]
    tasks = non_empty_fields(
        paused_queues=sorted(reader.queues.paused),
        tasks_failed=sum(group.count for group in failed),
        tasks_failed_capped=any(group.is_capped for group in failed),
        verdict=state_verdict(surveyed, summary),
    )
    # These are no problems, because a deploy or an autoscaler can be about to start the worker.
    lacking = non_empty_fields(unserved_queues=list(summary.unserved), missing_keys=list(summary.missing_keys))
    results = non_empty_fields(
        results_failed=sum(group.count for group in summary.failed_results),
        left_out=reader.left_out,
        results_failed_capped=any(group.is_capped for group in summary.failed_results),
    )
    # The order of the fields is stable, and depends on whether the credential may count tasks.
    return (tasks | lacking, results) if summary.has_counts else (lacking, tasks | results)


async def _read_overview(
    settings: ConsumeSettings, client: OrbitClient
) -> tuple[TasksOverview, TaskReader] | Unanswered:
    try:
        async with LanePool(settings.dsn, 2, name="receiver-status") as lanes, asyncio.timeout(QUERY_TIMEOUT_S):
            reader = await TaskReader.open(settings, client, lanes)
            return await read_summary(reader), reader
    except (OrbitError, DatabaseError) as error:
        return Unanswered(explain_error(error))
    except TimeoutError:
        return Unanswered(f"no answer within {QUERY_TIMEOUT_S:.0f} s")


def state_verdict(survey: Survey, summary: TasksOverview) -> str:
    """Return the verdict. If it counts problems, it includes those that the dashboard only shows as lists of tasks."""
    problems = survey.all_problems
    if decide_verdict(problems, summary).problems:
        problems = [replace(problem, tasks=None) for problem in problems]
    return decide_verdict(problems, summary, survey.warnings).sentence

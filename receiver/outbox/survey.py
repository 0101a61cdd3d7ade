"""The outbox's part in a survey. A task is *lost* if the outbox has it as submitted, but Orbit lacks it."""

from __future__ import annotations

from functools import partial
from typing import Final

from orbit.protocol.json.values import format_time
from orbit.runtime.advice import as_typed
from receiver.core.observe.problems import MAX_UNSENT_S
from receiver.core.observe.search_cache import EmptySearchCache
from receiver.core.observe.survey import QUERY_TIMEOUT_S, Examination
from receiver.core.records.outbox.rows import Outbox
from receiver.core.restore.lost_tasks import RecentLostTasks, find_recent_lost_tasks
from receiver.core.setup.senders import Senders, describe_other_senders
from receiver.outbox.problems import lost_tasks_problem, outbox_problems

_LOST_TASKS_CACHE: Final = EmptySearchCache[RecentLostTasks](has_findings=lambda lost: bool(lost.tasks.keys))


async def examine(survey: Examination) -> None:
    """Add nothing if nobody uses the outbox. Raises NotCommitted. Safe to cancel."""
    settings = survey.settings
    outbox = Outbox(survey.lanes, settings.credentials.queue_id, budget_s=QUERY_TIMEOUT_S)
    if (summary := await outbox.summary()) is None:
        return
    senders = Senders(survey.client, survey.lanes, settings, QUERY_TIMEOUT_S)
    other_senders = await survey.ask("senders", senders.find_others())
    survey.problems += outbox_problems(summary, late_s=MAX_UNSENT_S, other_senders=other_senders or ())
    survey.fields |= {
        "outbox_waiting": summary.waiting,
        "outbox_refused": summary.refused,
        "outbox_behind_s": round(summary.behind_s, 1),
    }
    survey.add_unless_empty(outbox_changed_keys=summary.changed.keys)
    if survey.loss_check is None or other_senders is None:
        return
    if other_senders:  # Orbit hides their tasks, which would look lost
        survey.fields["outbox_lost_unknown"] = as_typed(describe_other_senders(other_senders))
        return
    removed_until = survey.loss_check.permanent_losses.removed_until
    find_lost = partial(find_recent_lost_tasks, survey.client, outbox, removed_until, is_brief=survey.is_brief)
    search = _LOST_TASKS_CACHE.answer(settings.subscription_id, find_lost) if survey.is_brief else find_lost()
    if (lost := await survey.ask("lost tasks", search)) is None:
        return
    survey.add_unless_empty(
        outbox_lost_at_least=len(lost.tasks.keys),
        outbox_not_compared_until=lost.since and format_time(lost.since),
        outbox_lost_unknown=lost.unfinished and as_typed(lost.unfinished),
    )
    if lost.tasks.keys and not survey.is_paused:  # a dump may not have loaded their results yet
        survey.problems.append(lost_tasks_problem(lost.tasks))

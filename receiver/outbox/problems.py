"""Turn a summary of the outbox into problems with advice for an operator. No I/O."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit.page.problem import Problem
from orbit.page.words import span
from orbit.runtime import advice as runtime_advice
from receiver.core.records.outbox.rows import MAX_ROWS
from receiver.core.setup.senders import TAKE_OVER_ADVICE, describe_other_senders

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from receiver.core.records.outbox.rows import OutboxSummary, TaskList

_ANNOUNCEMENT_HINT: Final = (
    " A celery.announce tells Celery that a task has ended, and sends the next step of its chain, so it is usually of"
    " the second kind."
)
"""Follows the advice that names two possibilities. "The second kind" is a task that was lost and must still run."""


def _format_task_count(count: int) -> str:
    """Return a text such as "3 tasks". The summary stops counting at MAX_ROWS, so there can be more than that."""
    return "1 task" if count == 1 else f"{'At least ' if count >= MAX_ROWS else ''}{count:,} tasks"


def _format_task_names(tasks: TaskList) -> str:
    more = len(tasks.keys) - len(tasks.named)
    return ", ".join(tasks.named) + (f", and {more:,} more" if more else "")


def lost_tasks_problem(tasks: TaskList) -> Problem:
    """Describe the tasks that Orbit has confirmed, and no longer has."""
    return Problem(
        source="outbox",
        title=f"Submitted tasks are missing in Orbit: at least {len(tasks.keys):,}",
        advice=f"Orbit has confirmed these, and they have no stored result: {_format_task_names(tasks)}."
        " Its database went back to an earlier state, so follow the steps for that in docs/separate.md."
        " `receiver verify --platform` names all such tasks. One that a worker had already begun runs a second time"
        " when you send them again with:",
        command="receiver outbox resubmit",
        urgent=True,
    )


def _replay_problems(outbox: OutboxSummary) -> Iterator[Problem]:
    """Yield the problems of tasks that result functions have submitted in a replay.

    Most of these tasks were submitted before the restore too, and must not run twice. So a replay sets them aside, and
    at its end compares them with Orbit. They are `unchecked` until then, `held` for an operator if Orbit is not known
    to have them, and `changed` if Orbit has them with other arguments.
    """
    if outbox.unchecked:
        yield Problem(
            source="outbox",
            title=f"A replay has not compared {_format_task_count(outbox.unchecked).lower()} with Orbit yet",
            advice="It does so at its end. If no replay is running, run this with the settings of their queue:",
            command="receiver replay --missing",
            section="ReceiverOutboxRefused",
            urgent=True,
        )
    if outbox.reruns.keys:
        count, names = _format_task_count(len(outbox.reruns.keys)).lower(), _format_task_names(outbox.reruns)
        yield Problem(
            source="outbox",
            title=f"A restore has lost rows that once has written in {count}",
            advice=f"A second run of each waits for you: {names}. It writes the lost steps, and skips the others and"
            " your result functions. But it repeats what the task does outside of once, such as a request to a bank. If"
            " that must not happen, put the rows back by hand, and give it up with `receiver outbox discard KEY`."
            " `receiver outbox list` has the first task of each, and `orbit task show TASK_ID --show-payload` its"
            " arguments. If the list says"
            " that those may name another row, decide by the key. Check the status again after they have run. To run"
            " all the others, with any other task that is set aside:",
            command="receiver outbox retry --all",
            section="ReceiverOutboxRefused",
            urgent=True,
        )
    if outbox.held.keys:
        count, names = _format_task_count(len(outbox.held.keys)).lower(), _format_task_names(outbox.held)
        yield Problem(
            source="outbox",
            title=f"A replay has made {count} that Orbit is not known to have",
            advice=f"These wait for you: {names}. Either the same work has run under another key, because"
            " the results first committed in another order. Then give it up with `receiver outbox discard KEY`. Or the"
            " restore has lost the task before it was sent, and it must still run."
            f"{_ANNOUNCEMENT_HINT if any('celery.announce' in name for name in outbox.held.named) else ''}"
            " `receiver outbox list` has the result that has made each. To send all:",
            command="receiver outbox retry --all",
            section="ReceiverOutboxRefused",
            urgent=True,
        )
    if outbox.changed.keys:
        count, names = _format_task_count(len(outbox.changed.keys)).lower(), _format_task_names(outbox.changed)
        yield Problem(
            source="outbox",
            title=f"A replay has given {count} other arguments than Orbit has",
            advice=f"These do not run again: {names}. Their results, and the later steps of their chains, are for the"
            " first arguments, and wait in the quarantine. `receiver status --json` has the keys, and"
            " `orbit task show --key KEY` the first arguments. If those have an AUTO_INCREMENT number that now means"
            " another row, settle that task's results by hand, and give them up with `receiver quarantine discard` and"
            " `receiver outbox discard KEY`. If no difference does harm, as with a timestamp, store all with:",
            command="receiver replay --missing --accept-other-arguments",
            section="ReceiverOutboxRefused",
            urgent=True,
        )


def outbox_problems(outbox: OutboxSummary, *, late_s: float, other_senders: Sequence[str] = ()) -> Iterator[Problem]:
    """Yield the problems of tasks that were set aside, or are still not submitted after `late_s`."""
    yield from _replay_problems(outbox)
    # `outbox.refused` counts all rows that are set aside. That includes a replay's, which were reported above.
    reported = outbox.unchecked + sum(len(tasks.keys) for tasks in (outbox.held, outbox.reruns, outbox.changed))
    if refused := outbox.refused - reported:
        yield Problem(
            source="outbox",
            title=f"{_format_task_count(refused)} cannot be submitted",
            advice="Such a task is set aside until you retry or discard it. The list has the reason:",
            tasks="outbox",
            command="receiver outbox list",
            section="ReceiverOutboxRefused",
            urgent=True,
        )
    if outbox.reason or outbox.unserved or outbox.behind_s > late_s:
        if outbox.unserved:
            advice = f"No receiver of queue {outbox.unserved[0]} has run on this database. Check the id, or start one."
        elif other_senders:
            advice = f"As {describe_other_senders(other_senders)}, {TAKE_OVER_ADVICE}."
        elif outbox.reason:
            advice = f"The last try ended with: {outbox.reason.rstrip('.')}. The receiver tries again by itself."
        elif runtime_advice.embedded:
            advice = "Start `receiver work` if none runs, and otherwise read its log."
        else:
            advice = "Check that a receiver runs for their queue, and read its log."
        yield Problem(
            source="outbox",
            title=f"{_format_task_count(outbox.waiting)} not submitted yet, for up to {span(outbox.behind_s)}",
            advice=f"{advice} Nothing is lost. To see the tasks:",
            command="receiver outbox list",
            section="ReceiverOutboxWaits",
            urgent=True,
        )

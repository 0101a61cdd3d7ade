"""Decide what is wrong with a receiver, and what an operator should do about it. No I/O.

A problem that is only a consequence of another one is left out.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit.page.problem import Problem
from orbit.page.words import span
from orbit.protocol.http.unattended import UNATTENDED_S
from orbit.runtime import advice as runtime_advice
from receiver.core.observe.backlog import REPORTED_ATTEMPTS
from receiver.core.observe.failed import FailedCounts
from receiver.core.observe.failure_problems import (
    as_sentence,
    failed_results_problems,
    handler_problem,
    is_handler_failure,
    quarantine_problem,
)
from receiver.core.observe.unanswered import Unanswered
from receiver.core.records.quarantine import MAX_EVENTS

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping

    from receiver.core.observe.backlog import Backlog
    from receiver.core.observe.mistakes import RecordedMistake
    from receiver.core.restore.gap import GapReport

RECENTLY_STORED_S: Final = UNATTENDED_S
"""A receiver that has stored an event within this time counts as working."""
MAX_UNCONFIRMED_S: Final = 60.0
MAX_UNSENT_S: Final = 60.0
MAX_OVERDUE_S: Final = 300.0
"""After these times, an unconfirmed COMMIT, an unsent task and a waiting delivery are problems. The limits differ from
those of the alerts, because a page judges one moment and an alert watches for minutes."""

_REFUSED_IN_REPLAY_ADVICE: Final = (
    " Results that a replay has refused stay missing until you remove the cause, such as a row that the restore has"
    " lost, or discard them."
)
_PAUSED: Final = Problem(
    source="database",
    title="The receiver has paused, because a backup is being restored",
    advice="The pause ends within 30 s of a replay. When the restore is over, and not before, run:",
    command="receiver replay --missing",
    section="ReceiverEventsMissing",
    urgent=True,
)


def find_problems(
    checks: Mapping[str, str | None],
    database: str | None,
    backlog: Backlog | Unanswered,
    subscription_id: str,
    *,
    quarantined: int | None = None,
    missing: int | None = None,
    gone: int = 0,
    missed: Iterable[GapReport] = (),
    taken_back: int = 0,
    doubt_s: float = 0.0,
    storing: bool = False,
    mistakes: Iterable[RecordedMistake] = (),
    paused: bool = False,
    rebuild: Problem | None = None,
    of_features: Iterable[Problem] = (),
) -> list[Problem]:
    """Return the problems, the urgent ones first. One cause gives one problem.

    checks        the problem of each check of /readyz ("database", "orbit", "handler" and so on), or None if it passes
    database      why the database does not answer, or None
    backlog       the deliveries that wait in Orbit, or an `Unanswered` with the reason why they could not be read
    quarantined   the number of events that wait in the quarantine
    missing       the number of acknowledged events that the database does not have
    gone          the number of lost events that Orbit has removed too, so that they cannot be replayed
    missed        the results that the handler has not had, and that only a replay brings
    taken_back    the number of discarded results for which an operator has asked for a retry, up to MAX_EVENTS
    doubt_s       the age of the oldest unconfirmed COMMIT
    storing       whether an event was stored a moment ago
    mistakes      recorded misuses that can double or lose rows, such as a handler's write outside of its transaction
    paused        whether a receiver waits for the end of a restore
    rebuild       the problem of a rebuild that has not finished, for which the receivers wait
    of_features   the problems that features have found
    """
    problems = [_PAUSED] if paused else []
    if rebuild is not None:
        problems.append(rebuild)
        checks = {name: text for name, text in checks.items() if name not in {"database", "outage"}}  # it causes these
    problems += _readiness_problems(checks, database)
    problems += [_mistake_problem(mistake) for mistake in mistakes]

    failed = FailedCounts() if isinstance(backlog, Unanswered) else backlog.failed
    in_orbit = failed.by_cause - failed.only_quarantined
    handler_failure = checks.get("handler")
    # A failing handler gets its own problem, unless the problem of Orbit's failed deliveries below covers it. It gets
    # none during a restore: loading a dump drops tables, which makes the handler fail. We would advise a restart, and
    # that would end the pause before the restore is over.
    if handler_failure and not paused and not any(map(is_handler_failure, in_orbit)):
        problems.append(handler_problem(handler_failure))
    # What Orbit still sends is reported below by its cause. `refused` counts the others. If Orbit or the quarantine was
    # not read, and the count is empty, the table's own count stands in.
    being_retried = set() if isinstance(backlog, Unanswered) else backlog.causes_being_retried
    refused = sum(count for cause, count in failed.only_quarantined.items() if cause not in being_retried)
    if not failed.total and (isinstance(backlog, Unanswered) or failed.uncounted):
        refused = quarantined or 0
    if doubt_s > MAX_UNCONFIRMED_S:
        problems.append(_unconfirmed_commit_problem(doubt_s))
    if missing and not paused:  # during a restore, the advice to replay would come too early
        problems.append(_missing_events_problem(missing, has_refused=bool(refused)))
    if refused and not handler_failure and not paused:
        problems.append(quarantine_problem(refused, failed.uncounted, restored=bool(missing)))
    is_closed = not isinstance(backlog, Unanswered) and backlog.is_closed
    problems += () if paused or is_closed else map(_missed_problem, missed)  # they cannot be fetched then
    if gone:
        problems.append(_lost_events_problem(gone))
    if taken_back and not paused:
        problems.append(_taken_back_problem(taken_back))
    problems += of_features

    if isinstance(backlog, Unanswered):
        if checks.get("orbit") is None:  # otherwise, the missing connection is already reported
            problems.append(_unknown_backlog_problem(backlog.reason))
    else:
        if not paused:
            problems += failed_results_problems(backlog, handler_keeps_failing=bool(handler_failure))
        # Old waiting deliveries are only reported if no problem above explains why results are not stored. The check
        # "worker" is about running tasks, so its failure does not. `stopped` does: Orbit then sends nothing at all.
        is_unready = any(text for name, text in checks.items() if name != "worker")
        is_explained = paused or bool(database or rebuild or missing or gone) or is_unready or backlog.stopped
        problems += _waiting_deliveries_problems(
            backlog, subscription_id, refused, is_explained=is_explained, storing=storing
        )
    return sorted(problems, key=lambda problem: not problem.urgent)


def _unconfirmed_commit_problem(age_s: float) -> Problem:
    return Problem(
        title=f"For {span(age_s)}, it is not known whether an event is stored",
        advice="A COMMIT got no answer, and the event has not come again since. Do not change any rows: the"
        " next delivery finds out.",
        section="ReceiverCommitsUnconfirmed",
    )


def _missing_events_problem(count: int, *, has_refused: bool) -> Problem:
    return Problem(
        source="database",
        title=f"Acknowledged events are missing: at least {count:,}",
        advice="The database went back to an earlier state. A receiver with a handler that has started since takes no"
        " new results until a replay has tried these, or you give them up with `receiver dismiss --missing`."
        " For a replay, make sure that your handler's tables went back too,"
        " because it is called again, and that no backup is still being loaded."
        f"{_REFUSED_IN_REPLAY_ADVICE if has_refused else ''} Then run:",
        command="receiver replay --missing",
        section="ReceiverEventsMissing",
        urgent=True,
    )


def _missed_problem(report: GapReport) -> Problem:
    source = "database" if report.number is None else "Orbit"
    return Problem(source=source, title=report.title, advice=report.advice, command=report.command, urgent=True)


def _taken_back_problem(count: int) -> Problem:
    """Orbit has discarded their deliveries, so no other check sees that they wait."""
    many = f"{'At least ' if count >= MAX_EVENTS else ''}{count:,} results that were taken back wait"
    return Problem(
        source="receiver",
        title=f"{'1 result that was taken back waits' if count == 1 else many} for a receiver",
        advice="A running receiver begins with them within seconds, unless the subscription is paused. If none runs,"
        " start one with your handler, or a worker if it stores your results.",
    )


def _lost_events_problem(count: int) -> Problem:
    return Problem(
        source="database",
        title=f"Acknowledged events are lost, and cannot be replayed: at least {count:,}",
        advice="The database went back to before events that Orbit no longer has. So it is not known how many"
        " are lost, and only a newer backup has them. To accept the loss, run:",
        command="receiver dismiss",
        section="ReceiverEventsMissing",
        urgent=True,
    )


def _unknown_backlog_problem(reason: str) -> Problem:
    return Problem(
        source="Orbit",
        title="Orbit does not say what is waiting",
        advice=f"{as_sentence(reason)} So it is not known how many events wait.",
    )


def _readiness_problems(checks: Mapping[str, str | None], database: str | None) -> Iterator[Problem]:
    """Yield the problems that the failing checks of /readyz show."""
    failed = {name: text for name, text in checks.items() if text} | ({"database": database} if database else {})
    if "progress" in failed:
        yield Problem(
            source="receiver: progress",
            title="A part of the receiver hangs",
            advice=f"{as_sentence(failed['progress'])} Restart this process. Its log says where it waits.",
            section="A process hangs",
            urgent=True,
        )
    if "database" in failed:
        yield Problem(
            source="database",
            title="The database does not answer",
            advice=f"{as_sentence(failed['database'])} Repair the database. Then the receiver continues by itself,"
            " within 30 s, unless it has paused for a restore. Until then Orbit keeps the events.",
            section="ReceiverCannotStore",
            urgent=True,
        )
    elif "outage" in failed:
        yield Problem(
            source="receiver: outage",
            title="The receiver takes no events",
            advice=as_sentence(failed["outage"]),
            section="ReceiverCannotStore",
            urgent=True,
        )
    if "orbit" in failed:
        hint = (
            "Orbit's node is a child of this process, which starts it again if it ends. It needs the database."
            if runtime_advice.embedded
            else "Check that Orbit runs, and the proxy in front of it."
        )
        yield Problem(
            source="receiver: orbit",
            title="There is no connection to Orbit",
            advice="The receiver tries again by itself. The lines with “reconnecting” in its log have the reason."
            f" {hint} No event is lost: Orbit keeps them.",
            section="ReceiverNotConnected",
            urgent=True,
        )
    if "worker" in failed and not failed.keys() & {"orbit", "draining"}:  # either of these explains it
        yield Problem(
            source="receiver: worker",
            title="The worker cannot run tasks",
            advice=f"{as_sentence(failed['worker'])} Its log has the details. If this lasts, restart it.",
            section="OrbitTasksWait",
            urgent=True,
        )
    if "draining" in failed:
        yield Problem(
            source="receiver: draining",
            title="The receiver is stopping",
            advice="It got a signal and finishes its running transactions. If nobody knows why, find out who sent it.",
        )


def _mistake_problem(recorded: RecordedMistake) -> Problem:
    event = f", for event {recorded.event_id}" if recorded.event_id else ""
    return Problem(
        source="handler",
        title=recorded.mistake.title,
        advice=f"{recorded.mistake.advice} It last happened at {recorded.at:%Y-%m-%d %H:%M:%S} UTC{event}."
        " When you have restarted the receiver and checked your rows, run:",
        command="receiver dismiss",
        section="ReceiverHandlerMistake",
        urgent=True,
    )


def _waiting_deliveries_problems(
    backlog: Backlog, subscription_id: str, refused: int, *, is_explained: bool, storing: bool
) -> Iterator[Problem]:
    """Yield the problems of deliveries that wait without a known cause of failure.

    `refused` quarantined events account for as many redeliveries. With `is_explained`, another problem already says why
    no event is stored, so the deliveries' age is not reported.
    """
    # Without a receiver, its earlier tries are not what an operator must hear of.
    is_not_storing = backlog.is_sent_in_vain and not storing and not (is_explained or backlog.is_unattended)
    if len(backlog.again) > refused and not (is_not_storing and backlog.enabled):
        yield Problem(
            source="Orbit",
            title=f"An event was sent at least {REPORTED_ATTEMPTS} times and is not acknowledged"
            if len(backlog.again) == 1
            else f"{len(backlog.again)} events were sent at least {REPORTED_ATTEMPTS} times and are not acknowledged",
            advice=f"Unless the receiver was killed, its log has the reasons, as for event {backlog.again[0]}.",
        )
    if backlog.is_closed:
        yield Problem(
            source="Orbit",
            title="The subscription is closed",
            advice="Orbit neither sends nor keeps results for this receiver. If it is still needed, subscribe again."
            " That also says how to fetch what it has missed:",
            command="receiver init --subscribe",
            urgent=True,
        )
    elif not backlog.enabled:
        yield Problem(
            source="Orbit",
            title="The subscription is paused",
            advice="Orbit sends no events, but keeps them. To continue:",
            command=f"orbit sub resume {subscription_id}",
            section="OrbitDeliveriesWait",
        )
    elif backlog.is_unattended and not storing and not is_explained:
        yield Problem(
            source="receiver",
            title="Results wait, and no receiver takes them",
            advice="Start a receiver, or a worker if it stores your results. If one runs, read its log, and restart it"
            " if it hangs. Until then Orbit keeps the results.",
            section="OrbitDeliveriesWait",
            urgent=True,
        )
    elif is_not_storing:
        yield Problem(
            source="receiver",
            title="Results are delivered, but not stored",
            advice=f"None was stored for {RECENTLY_STORED_S:.0f} s. The receiver's log has the reason: MySQL's error"
            " in “database unavailable”, or a lock in “event postponed”. If it has neither, check whether the receiver"
            " is being killed. Until then Orbit keeps the results.",
            section="ReceiverCannotStore",
            urgent=True,
        )
    elif backlog.overdue_s > MAX_OVERDUE_S and not is_explained:
        yield Problem(
            source="Orbit",
            title=f"The oldest waiting event is {span(backlog.overdue_s)} old",
            advice="Events are stored, but too slowly. With a handler, make it quicker, or let its calls name a lock."
            " Without one, start another receiver with the same settings. If only a few events wait, look for a long"
            " transaction that locks their rows."
            if storing
            else "No receiver seems to store events. Start one if none runs, and restart one that hangs. If one runs"
            " and answers, look for a long transaction that locks the rows of these events.",
            section="ReceiverBehind" if storing else "OrbitDeliveriesWait",
        )

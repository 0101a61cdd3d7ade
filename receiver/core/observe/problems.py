"""Decide what is wrong with a receiver, and what an operator should do about it. No I/O.

A problem that is only a consequence of another one is left out.

Failed deliveries can have two special causes: None for a delivery that expired without a report, and DISCARDED for one
that an operator has discarded in the quarantine, but not yet in Orbit.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit.mysql.explanations import meaning
from orbit.page.problem import Problem
from orbit.page.words import span
from orbit.protocol.http.unattended import UNATTENDED_S
from orbit.runtime import advice as runtime_advice
from orbit.terminal.shell import option
from receiver.core.handler.hand_backs import USE_ONCE_ADVICE
from receiver.core.inbox.cause import CONNECTION_LOST, KEY_MISSING, RESTORE_KEY_ADVICE, WATCHDOG_ADVICE, read_cause
from receiver.core.inbox.outcome import Outcome
from receiver.core.observe.backlog import REPORTED_ATTEMPTS
from receiver.core.observe.tally import FAILURE_THRESHOLD
from receiver.core.observe.unanswered import Unanswered
from receiver.core.quarantine.refusal import DISCARDED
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

_DATABASE_CAUSES: Final = (Outcome.UNAVAILABLE, Outcome.UNCONFIRMED, CONNECTION_LOST)
"""These causes are no refusals, so the quarantine has no row for them."""
_SLOW_TASK_CAUSES: Final = tuple(f"{Outcome.HANDLER_FAILED}: {name}" for name in ("TimeoutError", "NoRoute"))
"""How a delivery's cause begins if an `exactly_once` task is too slow.

Such a task runs in the transaction that stores its result, which then ends with TimeoutError. Once the user removes the
option, the results that still wait have no function any more, and fail with NoRoute.
"""
_SLOW_TASK_ADVICE: Final = f" If they are for a task that is too slow for exactly_once, {USE_ONCE_ADVICE} instead."
_REFUSED_IN_REPLAY_ADVICE: Final = (
    " Results that a replay has refused stay missing until you remove the cause, such as a row that the restore has"
    " lost, or discard them."
)
_REFUSAL_ADVICE: Final = (
    "If they advise a discard or a retry, do that, because a redelivery is refused again. Otherwise, remove the cause."
)
_HANDLER_KEEPS_FAILING: Final = f"Your handler has failed for at least {FAILURE_THRESHOLD} new events in a row"
_WINDOW_FULL: Final = (
    "No other events are sent, because expired deliveries take all places in the subscription's window. "
)

NO_QUARANTINE: Final = Problem(
    source="database",
    title="There is no quarantine, so refused events are only logged",
    advice="To create it, run:",
    command="receiver migrate",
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
    gap: GapReport | None = None,
    doubt_s: float = 0.0,
    storing: bool | None = False,
    mistakes: Iterable[RecordedMistake] = (),
    paused: bool = False,
    of_features: Iterable[Problem] = (),
    has_plain_handler: bool = False,
) -> list[Problem]:
    """Return the problems, the urgent ones first. One cause gives one problem.

    checks        the problem of each check of /readyz ("database", "orbit", "handler" and so on), or None if it passes
    database      why the database does not answer, or None
    backlog       the deliveries that wait in Orbit, or an `Unanswered` with the reason why they could not be read
    quarantined   the number of events that wait in the quarantine
    missing       the number of acknowledged events that the database does not have
    gone          the number of lost events that Orbit has removed too, so that they cannot be replayed
    gap           what the subscription has missed while it was closed
    doubt_s       the age of the oldest unconfirmed COMMIT
    storing       whether an event was stored a moment ago, or None if that is not known
    mistakes      recorded misuses that can double or lose rows, such as a handler's write outside of its transaction
    paused        whether a receiver waits for the end of a restore
    of_features   the problems that features have found

    With `has_plain_handler`, the handler is known not to be an App, so the advice does not mention `exactly_once`.
    """
    problems = [_PAUSED] if paused else []
    problems += _readiness_problems(checks, database)
    problems += [_mistake_problem(mistake) for mistake in mistakes]

    failing = {} if isinstance(backlog, Unanswered) else backlog.failing
    handler_failure = checks.get("handler")
    # A failing handler gets its own problem, unless the problem of Orbit's failed deliveries below covers it. It gets
    # none during a restore: loading a dump drops tables, which makes the handler fail. We would advise a restart, and
    # that would end the pause before the restore is over.
    if handler_failure and not paused and not any(_is_handler_failure(cause) for cause in failing):
        problems.append(_handler_problem(handler_failure, has_plain_handler))
    # Most quarantined events are also failed deliveries in Orbit, and are reported below by their cause. `refused`
    # counts the others. Orbit has no cause for what a replay has refused, or for anything if Orbit or a receiver is of
    # an older release.
    refused = (quarantined or 0) - sum(count for cause, count in failing.items() if cause not in {None, DISCARDED})
    if doubt_s > MAX_UNCONFIRMED_S:
        problems.append(_unconfirmed_commit_problem(doubt_s))
    if missing and not paused:  # during a restore, the advice to replay would come too early
        problems.append(_missing_events_problem(missing, has_refused=refused > 0))
    if refused > 0 and not handler_failure and not paused:
        uncounted = None if isinstance(backlog, Unanswered) else backlog.uncounted
        problems.append(_quarantine_problem(refused, uncounted, restored=bool(missing)))
    is_closed = not isinstance(backlog, Unanswered) and backlog.is_closed
    if gap is not None and not (gap.is_empty or paused or is_closed):  # it cannot be fetched then
        problems.append(Problem(source="Orbit", title=gap.title, advice=gap.advice, command=gap.command, urgent=True))
    if gone:
        problems.append(_lost_events_problem(gone))
    problems += of_features

    if isinstance(backlog, Unanswered):
        if checks.get("orbit") is None:  # otherwise, the missing connection is already reported
            problems.append(_unknown_backlog_problem(backlog.reason))
    else:
        causes = [] if paused else [cause for cause, _count in backlog.failing.most_common()]
        problems += [
            _failed_deliveries_problem(backlog, cause, has_plain_handler, handler_keeps_failing=bool(handler_failure))
            for cause in causes
        ]
        # Old waiting deliveries are only reported if no problem above explains why results are not stored. The check
        # "worker" is about running tasks, so its failure does not. `stopped` does: Orbit then sends nothing at all.
        is_unready = any(text for name, text in checks.items() if name != "worker")
        is_explained = paused or bool(database) or is_unready or backlog.stopped
        problems += _waiting_deliveries_problems(
            backlog, subscription_id, max(refused, 0), is_explained=is_explained, storing=storing
        )
    return sorted(problems, key=lambda problem: not problem.urgent)


def _advise_on_handler(has_plain_handler: bool) -> str:
    or_task = "" if has_plain_handler else ", or the task itself if it has exactly_once"
    return (
        f"Correct your data, or fix the function that handles the results{or_task}. If you change code, restart the"
        " workers or receivers."
    )


def _handler_problem(failure: str, has_plain_handler: bool) -> Problem:
    return Problem(
        source="receiver: handler",
        title=_HANDLER_KEEPS_FAILING,
        advice=f"{_as_sentence(failure)} {_advise_on_handler(has_plain_handler)} Until then Orbit keeps the events.",
        section="ReceiverRefusesEvents",
        urgent=True,
        link="#refused",
        tasks="result",
    )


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
        advice="The database went back to an earlier state. Make sure that your handler's tables went back too,"
        " because it is called again, and that no backup is still being loaded."
        f"{_REFUSED_IN_REPLAY_ADVICE if has_refused else ''} Then run:",
        command="receiver replay --missing",
        section="ReceiverEventsMissing",
        urgent=True,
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
        advice=f"{_as_sentence(reason)} So it is not known how many events wait.",
    )


def _readiness_problems(checks: Mapping[str, str | None], database: str | None) -> Iterator[Problem]:
    """Yield the problems that the failing checks of /readyz show."""
    failed = {name: text for name, text in checks.items() if text} | ({"database": database} if database else {})
    if "progress" in failed:
        yield Problem(
            source="receiver: progress",
            title="A part of the receiver hangs",
            advice=f"{_as_sentence(failed['progress'])} Restart this process. Its log says where it waits.",
            section="A process hangs",
            urgent=True,
        )
    if "database" in failed:
        yield Problem(
            source="database",
            title="The database does not answer",
            advice=f"{_as_sentence(failed['database'])} Repair the database. Then the receiver continues by itself,"
            " within 30 s, unless it has paused for a restore. Until then Orbit keeps the events.",
            section="ReceiverCannotStore",
            urgent=True,
        )
    elif "outage" in failed:
        yield Problem(
            source="receiver: outage",
            title="The receiver takes no events",
            advice=_as_sentence(failed["outage"]),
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
            advice=f"{_as_sentence(failed['worker'])} Its log has the details. If this lasts, restart it.",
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


def _quarantine_problem(count: int, uncounted: str | None, *, restored: bool) -> Problem:
    """Describe refused events. `uncounted` says why there can be more, and `restored` that a replay is still needed."""
    more = (
        ""
        if uncounted is None
        else f" {uncounted}, and the quarantine keeps at most {MAX_EVENTS:,}: there can be more."
    )
    if restored:
        more += " Discard none before the replay, because a backup also brings back refusals that were settled since."
    return Problem(
        source="database",
        title="A refused event waits for a person" if count == 1 else f"{count:,} refused events wait for a person",
        advice=f"Such an event conflicts with a stored one, is not valid, or makes your handler fail.{more} Decide what"
        " to do with each. The list has the reason:",
        command="receiver quarantine list",
        section="ReceiverQuarantineOpen",
        tasks=None if restored else "result",
        urgent=True,
        link="#refused",
    )


def _failed_deliveries_problem(
    backlog: Backlog, cause: str | None, has_plain_handler: bool, *, handler_keeps_failing: bool
) -> Problem:
    """Describe the failed deliveries of one cause: `count` in all, of which `expired` have no attempts left."""
    count, expired = backlog.failing[cause], backlog.given_up[cause]
    results = "1 result" if count == 1 else f"{count:,} results"
    command = "receiver quarantine redeliver" + ("" if cause is None else f" {option('--cause', cause)}")
    permission = "" if runtime_advice.embedded else ", with a credential with the permission events:manage"
    lead_in = (
        f"Then run this{permission} for the {expired:,} without attempts:" if expired and permission else "Then run:"
    )
    if cause == DISCARDED:
        title, advice = f"Orbit still has {results} that a person has discarded", f"Finish the discard{permission}:"
        command = f"receiver quarantine discard --cause {DISCARDED}"
    elif cause is None:
        title, advice = f"Orbit has given up {results}", f"Remove the reason, which is in the receiver's log. {lead_in}"
    else:
        title = f"{'At least ' if backlog.uncounted else ''}{results} cannot be stored: {cause}"
        advice = f"{_advise_on_cause(cause, has_plain_handler)} {lead_in}"
        if handler_keeps_failing and _is_handler_failure(cause):
            advice = f"{_HANDLER_KEEPS_FAILING}. {advice}"
    window_note = _WINDOW_FULL if expired and backlog.stopped else ""
    # The dashboard leaves out a problem with `tasks`, and lists those tasks with a retry button instead. So `tasks` is
    # only set if the advice asks for nothing more than that.
    is_refusal = cause not in {None, DISCARDED, *_DATABASE_CAUSES}
    needs_more_than_retry = bool(window_note) or not is_refusal or _may_be_slow_task(cause or "", has_plain_handler)
    return Problem(
        source=_source_of(cause),
        title=title,
        advice=window_note + advice,
        command=command,
        section="OrbitDeliveriesExpired" if expired else "ReceiverRefusesEvents",
        urgent=cause != DISCARDED or bool(window_note),
        link="#refused" if is_refusal else None,
        tasks=None if needs_more_than_retry else "result",
    )


def _source_of(cause: str | None) -> str:
    """Return the part that is at fault if deliveries have this cause."""
    if cause in {None, DISCARDED}:
        return "Orbit"
    return "handler" if _is_handler_failure(cause) else "receiver"


def _advise_on_cause(cause: str, has_plain_handler: bool) -> str:
    """Say how to fix the cause of failed deliveries."""
    if cause == CONNECTION_LOST:
        return f"Their connection to MySQL keeps breaking; {WATCHDOG_ADVICE}."
    if cause in _DATABASE_CAUSES:
        return "The receiver's log has MySQL's error. Remove the cause."
    general_fix = _advise_on_handler(has_plain_handler) if _is_handler_failure(cause) else _REFUSAL_ADVICE
    fix = f"`receiver quarantine list` has the details. {general_fix}"
    if (errno := read_cause(cause).errno) and (explanation := meaning(errno)):
        fix = f"That error means that {explanation}. Fix the database, or fix your handler and restart the receiver."
    if cause.startswith(f"{Outcome.HANDLER_FAILED}: {KEY_MISSING}"):
        fix = f"`receiver quarantine list` names the key. {RESTORE_KEY_ADVICE}"
    if _may_be_slow_task(cause, has_plain_handler):
        fix += _SLOW_TASK_ADVICE
    return fix


def _may_be_slow_task(cause: str, has_plain_handler: bool) -> bool:
    return not has_plain_handler and cause.startswith(_SLOW_TASK_CAUSES)


def _is_handler_failure(cause: str | None) -> bool:
    return cause is not None and read_cause(cause).outcome == Outcome.HANDLER_FAILED


def _waiting_deliveries_problems(
    backlog: Backlog, subscription_id: str, refused: int, *, is_explained: bool, storing: bool | None
) -> Iterator[Problem]:
    """Yield the problems of deliveries that wait without a known cause of failure.

    `refused` quarantined events account for as many redeliveries. With `is_explained`, another problem already says why
    no event is stored, so the deliveries' age is not reported.
    """
    # Without a receiver, its earlier tries are not what an operator must hear of.
    is_not_storing = backlog.is_sent_in_vain and storing is False and not (is_explained or backlog.is_unattended)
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
            advice="Orbit neither sends nor keeps results for this receiver. If it is still needed, unset any"
            " ORBIT_SUBSCRIPTION_ID, and subscribe again. That also says how to fetch what it has missed:",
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
    elif backlog.is_unattended and storing is False and not is_explained:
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
            advice="Events are stored, but too slowly. Start another receiver with the same settings. If only a few"
            " events wait, look for a long transaction that locks their rows."
            if storing
            else "No receiver seems to store events. Start one if none runs, and restart one that hangs. If one runs"
            " and answers, look for a long transaction that locks the rows of these events.",
            section="ReceiverBehind" if storing else "OrbitDeliveriesWait",
        )


def _as_sentence(reason: str) -> str:
    return f"{reason[:1].upper()}{reason[1:].rstrip('.')}."

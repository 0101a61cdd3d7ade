"""Describe failed results as problems, with advice for each cause. No I/O."""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Final

from orbit.mysql.explanations import meaning
from orbit.page.problem import Problem
from orbit.runtime import advice as runtime_advice
from orbit.terminal.shell import option
from receiver.core.inbox.cause import CONNECTION_LOST, KEY_MISSING, RESTORE_KEY_ADVICE, WATCHDOG_ADVICE, read_cause
from receiver.core.inbox.outcome import Outcome
from receiver.core.observe.tally import FAILURE_THRESHOLD
from receiver.core.quarantine.refusal import DISCARDED
from receiver.core.records.quarantine import MAX_EVENTS

if TYPE_CHECKING:
    from collections.abc import Iterator

    from receiver.core.observe.backlog import Backlog

_DATABASE_CAUSES: Final = (Outcome.UNAVAILABLE, Outcome.UNCONFIRMED, CONNECTION_LOST)
"""These causes are no refusals, so the quarantine has no row for them."""
_HANDLER_ADVICE: Final = (
    "Correct your data, or fix the function that handles the results. If you change code, restart the workers or"
    " receivers."
)
_REFUSAL_ADVICE: Final = (
    "If they advise a discard or a retry, do that, because a redelivery is refused again. Otherwise, remove the cause."
)
_HANDLER_KEEPS_FAILING: Final = f"Your handler has failed for at least {FAILURE_THRESHOLD} new events in a row"
_WINDOW_FULL: Final = (
    "No other events are sent, because expired deliveries take all places in the subscription's window. "
)


def handler_problem(failure: str) -> Problem:
    return Problem(
        source="receiver: handler",
        title=_HANDLER_KEEPS_FAILING,
        advice=f"{as_sentence(failure)} {_HANDLER_ADVICE} Until then Orbit keeps the events.",
        section="ReceiverRefusesEvents",
        urgent=True,
        link="#refused",
        tasks="result",
    )


def quarantine_problem(count: int, uncounted: str | None, *, restored: bool) -> Problem:
    """Describe refused events. `uncounted` says why there can be more, and `restored` that a replay is still needed."""
    more = (
        ""
        if uncounted is None
        else f" {uncounted}, and the quarantine keeps at most {MAX_EVENTS:,}: there can be more."
    )
    if restored:
        more += (
            " Discard none before a replay has tried them, because a backup also brings back refusals that were"
            " settled since."
        )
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


def failed_results_problems(backlog: Backlog, *, handler_keeps_failing: bool) -> Iterator[Problem]:
    """Yield a problem for each cause of which Orbit has results, and one for all causes that are being retried."""
    failed, being_retried = backlog.failed, backlog.causes_being_retried
    for cause, count in (failed.by_cause - failed.only_quarantined).most_common():
        if cause not in being_retried:
            yield _cause_problem(backlog, cause, count, handler_keeps_failing=handler_keeps_failing)
    if being_retried:
        yield _being_retried_problem(Counter({cause: failed.by_cause[cause] for cause in being_retried}))
    if failed.unfinished_discards:
        yield _unfinished_discards_problem(failed.unfinished_discards, is_window_full=backlog.stopped)


def _being_retried_problem(counts: Counter[str | None]) -> Problem:
    """Results also become due by themselves, so this must not suggest that their causes are fixed."""
    count, ((commonest, most),) = counts.total(), counts.most_common(1)
    return Problem(
        source="receiver",
        title="1 failed result is being retried" if count == 1 else f"{count:,} failed results are being retried",
        advice=f"If you have fixed their causes, just wait. Otherwise, they fail again. {most:,} of them last failed"
        f" with “{commonest}”.",
        link="#refused",
        tasks="result",
    )


def _unfinished_discards_problem(count: int, *, is_window_full: bool) -> Problem:
    return Problem(
        source="Orbit",
        title=f"Orbit still has {_results(count)} that a person has discarded",
        advice=f"{_WINDOW_FULL if is_window_full else ''}A running receiver finishes the discard within 15 s, if it"
        f" may. Otherwise, run this{_permission_note()}:",
        command=f"receiver quarantine discard --cause {DISCARDED}",
        section="OrbitDeliveriesExpired" if is_window_full else "ReceiverRefusesEvents",
        urgent=is_window_full,
    )


def _results(count: int) -> str:
    return "1 result" if count == 1 else f"{count:,} results"


def _permission_note() -> str:
    return "" if runtime_advice.embedded else ", with a credential with the permission events:manage"


def _cause_problem(backlog: Backlog, cause: str | None, count: int, *, handler_keeps_failing: bool) -> Problem:
    """Describe the failed deliveries of one cause. With None, they have expired without a report."""
    expired, results, permission = backlog.failed.expired[cause], _results(count), _permission_note()
    command = "receiver quarantine redeliver" + ("" if cause is None else f" {option('--cause', cause)}")
    lead_in = (
        f"Then run this{permission} for the {expired:,} without attempts:" if expired and permission else "Then run:"
    )
    if cause is None:
        title, advice = f"Orbit has given up {results}", f"Remove the reason, which is in the receiver's log. {lead_in}"
    else:
        title = f"{'At least ' if backlog.failed.uncounted else ''}{results} cannot be stored: {cause}"
        advice = f"{_advise_on_cause(cause)} {lead_in}"
        if handler_keeps_failing and is_handler_failure(cause):
            advice = f"{_HANDLER_KEEPS_FAILING}. {advice}"
    window_note = _WINDOW_FULL if expired and backlog.stopped else ""
    # The dashboard leaves out a problem with `tasks`, and lists those tasks with a retry button instead. So `tasks` is
    # only set if the advice asks for nothing more than that.
    is_refusal = cause not in {None, *_DATABASE_CAUSES}
    needs_more_than_retry = bool(window_note) or not is_refusal
    return Problem(
        source=_source_of(cause),
        title=title,
        advice=window_note + advice,
        command=command,
        section="OrbitDeliveriesExpired" if expired else "ReceiverRefusesEvents",
        urgent=True,
        link="#refused" if is_refusal else None,
        tasks=None if needs_more_than_retry else "result",
    )


def _source_of(cause: str | None) -> str:
    """Return the part that is at fault if deliveries have this cause."""
    if cause is None:
        return "Orbit"
    return "handler" if is_handler_failure(cause) else "receiver"


def _advise_on_cause(cause: str) -> str:
    """Say how to fix the cause of failed deliveries."""
    if cause == CONNECTION_LOST:
        return f"Their connection to MySQL keeps breaking; {WATCHDOG_ADVICE}."
    if cause in _DATABASE_CAUSES:
        return "The receiver's log has MySQL's error. Remove the cause."
    general_fix = _HANDLER_ADVICE if is_handler_failure(cause) else _REFUSAL_ADVICE
    fix = f"`receiver quarantine list` has the details. {general_fix}"
    if (errno := read_cause(cause).errno) and (explanation := meaning(errno)):
        fix = f"That error means that {explanation}. Fix the database, or fix your handler and restart the receiver."
    if cause.startswith(f"{Outcome.HANDLER_FAILED}: {KEY_MISSING}"):
        fix = f"`receiver quarantine list` names the key. {RESTORE_KEY_ADVICE}"
    return fix


def is_handler_failure(cause: str | None) -> bool:
    return cause is not None and read_cause(cause).outcome == Outcome.HANDLER_FAILED


def as_sentence(reason: str) -> str:
    return f"{reason[:1].upper()}{reason[1:].rstrip('.')}."

"""Tells what a failed transaction means for each of its events, and reports it to the log and to `Health`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit.mysql.errors import CommitUnconfirmed, Kind, NotCommitted
from orbit.runtime.logs import get_logger, log_each
from receiver.core.inbox.decision import TryResult
from receiver.core.inbox.outcome import EventRefused, Outcome, failure_log_fields

if TYPE_CHECKING:
    from collections.abc import Iterable

    from receiver.core.inbox.calls.run import HandlerCalls
    from receiver.core.inbox.entry import Entry
    from receiver.core.inbox.health import Health
    from receiver.core.inbox.sizing import BatchSizer

_DEADLOCK_ADVICE: Final = "if your application gets error 1213 on the handler's rows, set RECEIVER_BATCH_SIZE=1"

_LOGGER: Final = "receiver.inbox.queue"  # users' filters know this name
_log: Final = get_logger(_LOGGER)


def results_of(
    batch: list[Entry], calls: HandlerCalls | None, error: Exception, waiting: Iterable[Entry]
) -> list[TryResult]:
    """`waiting` has the entries that wait outside of the line."""
    suspects = set() if calls is None else {event.event_id for event in calls.current}
    waiting_task_ids = {entry.event.task_id for entry in waiting}
    return [
        TryResult(
            error,
            batch_size=len(batch),
            suspect=_count_fellow_suspects(entry, suspects),
            has_later_event=entry.event.task_id in waiting_task_ids,
            reached_handler=calls is not None and bool(calls.durations),
        )
        for entry in batch
    ]


def _count_fellow_suspects(entry: Entry, suspects: set[str]) -> int | None:
    if not suspects:
        return None
    return len(suspects) if entry.event.event_id in suspects else 0


def record(health: Health, entry: Entry, result: TryResult) -> CommitUnconfirmed | NotCommitted | None:
    """Note a try that has not stored the entry. Return the database's failure, if that counts against the entry."""
    failure = entry.count_failure(result)
    # Once an event is in doubt, each further failure of the database counts as an unconfirmed COMMIT, even if `failure`
    # is None: the earlier COMMIT may still be stalled, and hold the row locks for which this try has waited in vain.
    # But a try that has reached a call was past these locks.
    may_be_stalled = entry.in_doubt and result.suspect is None
    if may_be_stalled and entry.epoch and isinstance(result.verdict, CommitUnconfirmed | NotCommitted):
        health.record_unconfirmed(entry.event, result.verdict)
    elif result.suspect or (isinstance(result.verdict, EventRefused) and not result.is_batch_failure):
        # This event's call has failed, or the event was refused, so its outcome is known.
        health.record_settled([entry.event.event_id])
    return failure


def note_deadlock(sizer: BatchSizer, victim: list[Entry], running: Iterable[list[Entry]]) -> None:
    before = sizer.deadlock_limit.events
    sizer.deadlock_limit.note_deadlock(sum(entry.function is not None for entry in victim) or len(victim))
    if (after := sizer.deadlock_limit.events) < before:
        # Single events deadlock whatever the batch size is. The winner is still running, if it is one of ours.
        had_batch = any(len(batch) > 1 for batch in (victim, *running))
        advice = {"todo": _DEADLOCK_ADVICE} if had_batch else {}
        _log.warning("smaller batches after a deadlock", batch_size=after, **advice)


def log_unconfirmed(batch: list[Entry], error: CommitUnconfirmed) -> None:
    fields = {"errno": error.errno, "connection_id": error.connection_id, "reason": str(error)}
    rows = [{"event_id": entry.event.event_id, "task_id": entry.event.task_id, **fields} for entry in batch]
    log_each(_LOGGER, "warning", "commit unconfirmed", rows)


def log_retry(entry: Entry, failure: CommitUnconfirmed | NotCommitted, delay_s: float) -> None:
    outcome = Outcome.UNCONFIRMED if entry.in_doubt else Outcome.UNAVAILABLE
    row = {
        "event_id": entry.event.event_id,
        "outcome": str(outcome),
        "tries": entry.tries,
        **failure_log_fields(failure),
    }
    # A lost connection says nothing about the event. If the database is unavailable, another line says so once.
    level = "debug" if failure.kind is Kind.RECONNECT and not entry.in_doubt else "warning"
    log_each(_LOGGER, level, "trying event again", [row | {"delay_s": round(delay_s, 3)}])

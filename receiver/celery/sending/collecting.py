"""Collect what Celery writes when a task finishes, so that all of it can commit in one transaction. No I/O.

The tracer stores the task's state and sends its next steps in separate writes, and a crash can fall between them.

With our result backend, the backend and the transport add both to an `OutcomeCollector` instead. The worker then puts
this *outcome* into the task's result, and the transaction that stores the result writes it; see `receiver.flows`.

A message belongs to the outcome

- if it is a step that the task's own message names;
- if it is the task's successor;
- or if a hook such as `on_success` sends it outside of a transaction. That task may expect to find this one's state.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from orbit.runtime import lease_clock
from receiver.celery.messages import steps

if TYPE_CHECKING:
    from datetime import datetime

    from receiver.celery.messages.conversion import Submission
    from receiver.flows.outcome import BackendState, MemberReport
    from receiver.outbox.records.inserts import CompanionWrite

OutboxRows: TypeAlias = "tuple[dict[str, Any], list[CompanionWrite]]"
"""A task's row for the outbox, and the statements that store its message if that is large."""


@dataclass(slots=True)
class CollectedTask:
    """A task to send with the outcome.

    If it is the internal task that sends a chord's callback, `chord` is the id of the chord's header, and `size` is the
    number of its members.

    Its `rows` are made when Celery publishes it, so that the sender gets the error for a task that Orbit would refuse.
    """

    task: Submission
    rows: OutboxRows
    is_successor: bool
    chord: str | None = None
    size: int | None = None


@dataclass(slots=True)
class OutcomeCollector:
    """The outcome of one run of a task. `task_id` is the id in Orbit, and `celery_id` is the id in Celery.

    For a `secondhand` outcome, `at` is the time of the result that it reports.
    """

    task_id: str
    celery_id: str
    secondhand: bool = False
    at: datetime | None = None
    is_retry: bool = False
    """Whether this run is an operator's retry of an earlier task, as opposed to Celery's `retry()`."""
    has_ended: bool = False
    """Whether Celery has begun to mark the task as finished. Its hooks run after that."""
    has_succeeded: bool = False
    has_failed: bool = False
    error: BaseException | None = None
    is_over: bool = False
    """Whether the block of `collect_into` has ended. A thread that the task has started can outlive that block, and
    what it sends then is not collected.
    """
    states: dict[str, BackendState] = field(default_factory=dict)
    """The rows for the result backend, by their `stored_id`."""
    members: list[MemberReport] = field(default_factory=list)
    sent: list[CollectedTask] = field(default_factory=list)
    closed: list[str] = field(default_factory=list)
    """The ids of the chords whose callbacks this run has sent."""
    unsent_callback_ids: frozenset[str] = frozenset()
    """The task ids in the callback of a chord that has failed in this run."""
    began: float = field(default_factory=lease_clock.now)

    @property
    def age_s(self) -> float:
        """The seconds since the run began, with those for which the machine was suspended."""
        return lease_clock.now() - self.began

    @property
    def is_empty(self) -> bool:
        return not (self.states or self.members or self.sent or self.closed)

    def note_end(self, celery_id: str, *, failed: bool = False) -> None:
        """Note that Celery marks a task as finished. Ignore another task, which this one may have called eagerly.

        The tracer sends the next steps before it stores a success, and can still fail the task then, as for a value
        that cannot be serialized. So a failure drops all that was collected, except for a retry or a replacement, and
        the task has only one outcome. A hook that marks the failure again drops nothing.
        """
        if celery_id != self.celery_id:
            return
        self.has_ended = True
        if failed and not self.has_failed:
            self.has_failed = True
            self.states.clear()
            self.members.clear()
            self.sent = [task for task in self.sent if task.is_successor]

    def add(self, task: Submission, rows: OutboxRows, headers: Mapping[str, Any], *, chord: str | None = None) -> None:
        tracker = steps.CURRENT_TRACKER.get()
        is_successor = tracker is not None and steps.is_successor(headers, tracker.request)
        self.sent.append(CollectedTask(task, rows, is_successor, chord))

    def set_size(self, chord: str, size: int) -> None:
        """Set the number of members of a chord that was added.

        Only the tasks of its header were added after the chord, so the search starts at the end.
        """
        for task in reversed(self.sent):
            if task.chord == chord:
                task.size = size
                return


_CURRENT: Final[ContextVar[OutcomeCollector | None]] = ContextVar("receiver_celery_end", default=None)


@contextmanager
def collect_into(collector: OutcomeCollector) -> Iterator[OutcomeCollector]:
    token = _CURRENT.set(collector)
    try:
        yield collector
    finally:
        collector.is_over = True
        _CURRENT.reset(token)


def current_collector() -> OutcomeCollector | None:
    """Return the collector of the running task, if it has our result backend."""
    collector = _CURRENT.get()
    return None if collector is None or collector.is_over else collector


def collector_if_task_ended() -> OutcomeCollector | None:
    collector = current_collector()
    return collector if collector is not None and collector.has_ended else None


def has_successor() -> bool:
    """Whether a retry or a replacement of the running task will commit with its outcome."""
    collector = current_collector()
    return collector is not None and any(task.is_successor for task in collector.sent)


def is_continuation(headers: Mapping[str, Any]) -> bool:
    tracker = steps.CURRENT_TRACKER.get()
    return tracker is not None and (headers["id"] in tracker.step_ids or steps.is_successor(headers, tracker.request))

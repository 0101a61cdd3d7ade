"""Collect what follows from a running task's end, instead of writing it. No I/O.

Celery's tracer decides what follows, and tells the transport and the result backend. With our backend, both put it
here, and `reporting` makes it a part of the task's result. A message follows from the end

- if the task's own message has foretold it: the next step, a link or an errback;
- if it is the task's retry or replacement;
- or if a hook sends it once the task has ended, outside of a transaction. It may expect to find the task's state.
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
    from receiver.records.outbox.inserts import CompanionWrite

OutboxRows: TypeAlias = "tuple[dict[str, Any], list[CompanionWrite]]"
"""A task's row for the outbox, and the statements that store its message if that is large."""


@dataclass(slots=True)
class CollectedTask:
    """A task that follows. If it is blocked until a chord's members have ended, `chord` is the id of their group.

    Its `rows` are made when it is sent, so that the sender gets the error for a task that Orbit would refuse.
    """

    task: Submission
    rows: OutboxRows
    is_successor: bool
    chord: str | None = None
    size: int | None = None


@dataclass(slots=True)
class OutcomeCollector:
    """The end of one run. `task_id` is Orbit's, and `celery_id` that of the task whose end it is.

    An end is `secondhand` if it is only announced, and `at` is then the time of the result that it is about.
    """

    task_id: str
    celery_id: str
    secondhand: bool = False
    at: datetime | None = None
    is_retry: bool = False
    """While a person's retry runs, they can decide that its task has succeeded. Its failure must not undo that."""
    has_ended: bool = False
    has_succeeded: bool = False
    has_failed: bool = False
    error: BaseException | None = None
    """The exception with which the task has failed."""
    is_over: bool = False
    """A thread that the task has started can outlive it, and what it sends has nothing to do with the end."""
    states: dict[str, BackendState] = field(default_factory=dict)
    members: list[MemberReport] = field(default_factory=list)
    sent: list[CollectedTask] = field(default_factory=list)
    closed: list[str] = field(default_factory=list)
    unsent_callback_ids: frozenset[str] = frozenset()
    """The ids of a failed chord's callback. Celery revokes those of a group, which would outlast the chord's repair."""
    began: float = field(default_factory=lease_clock.now)

    @property
    def age_s(self) -> float:
        """The seconds since the run began, with those for which the machine was suspended."""
        return lease_clock.now() - self.began

    @property
    def is_empty(self) -> bool:
        """Whether nothing follows."""
        return not (self.states or self.members or self.sent or self.closed)

    def note_end(self, celery_id: str, *, failed: bool = False) -> None:
        """Learn that Celery marks the end of a task, which may be another one that this task has called eagerly.

        The tracer sends the next steps before it stores a success, and can still fail the task then, as for its value.
        That takes back all but a retry or a replacement, so that a task has one end. A hook that marks the failure
        again takes nothing back.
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
        """Add the task of a message with these headers."""
        tracker = steps.CURRENT_TRACKER.get()
        is_successor = tracker is not None and steps.is_successor(headers, tracker.request)
        self.sent.append(CollectedTask(task, rows, is_successor, chord))

    def set_size(self, chord: str, size: int) -> None:
        """Complete a chord that was added. Its members are added after it, so the search begins at the end."""
        for task in reversed(self.sent):
            if task.chord == chord:
                task.size = size
                return


_CURRENT: Final[ContextVar[OutcomeCollector | None]] = ContextVar("receiver_celery_end", default=None)


@contextmanager
def collect_into(collector: OutcomeCollector) -> Iterator[OutcomeCollector]:
    """Collect the end of the task that runs in this block."""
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
    """Return the collector of the running task once Celery has begun to mark its end."""
    collector = current_collector()
    return collector if collector is not None and collector.has_ended else None


def is_continuation(headers: Mapping[str, Any]) -> bool:
    """Whether a message is a step, a retry or a replacement of the running task."""
    tracker = steps.CURRENT_TRACKER.get()
    return tracker is not None and (headers["id"] in tracker.step_ids or steps.is_successor(headers, tracker.request))

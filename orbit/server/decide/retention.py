"""Decide which tasks retention removes, and in which order. No SQL, no clock.

A task and its retries are one *history*, which goes when all its tasks are due. Otherwise a failure would outlast its
successful retry, and a person would run the work again.

| task                                                          | is due after the time for |
| ------------------------------------------------------------- | ------------------------- |
| SUCCEEDED or CANCELLED                                        | finished tasks            |
| FAILED or NEEDS_REVIEW, and a retry has succeeded             | finished tasks            |
| any other FAILED, or NEEDS_REVIEW that was retried            | failed tasks              |
| ended by a retry of Celery, which Orbit does not have         | failed tasks              |
| NEEDS_REVIEW that nobody has retried, or not ended            | never                     |

A history can be too large for one transaction, so its oldest tasks go first. The table only looks at later tasks, so
what is left after a crash is still due, and still ends as the whole history did.
"""

from __future__ import annotations

from collections import defaultdict
from itertools import pairwise
from typing import TYPE_CHECKING, NamedTuple

from orbit.protocol.celery import is_continued
from orbit.protocol.http.tasks import TaskState
from orbit.server.decide.task import COMPLETED

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping, Sequence
    from datetime import datetime


class Rule(NamedTuple):
    """Which tasks of a queue go: those that ended before these times, in UTC, except those with `keep_keys`.

    A `requested` removal takes a task's audit too. It also counts a task's age from the end of its deliveries, so that
    a result that was stored late can be replayed for as long as any other.
    """

    queue_id: str
    finished_before: datetime
    failed_before: datetime
    keep_keys: frozenset[str] = frozenset()
    requested: bool = False

    def before(self, state: str, error_code: str | None = None) -> datetime:
        """Return the time for a task that is the last of its history."""
        failed = state in {TaskState.FAILED, TaskState.NEEDS_REVIEW} or is_continued(state, error_code)
        return self.failed_before if failed else self.finished_before


class Member(NamedTuple):
    """A task of a history. `retries` are the ids of those that people have made, including removed ones.

    `delivered_at` is the last change of its deliveries, if it has any, and `undelivered` whether one is not over yet.
    `discarded` says that a delivery of its last event was discarded.
    """

    task_id: str
    application_id: str
    state: str
    error_code: str | None
    created_at: datetime
    updated_at: datetime
    key: str | None
    concurrency_key: str | None
    celery_id: str | None
    retry_of: str | None
    retries: frozenset[str]
    delivered_at: datetime | None
    undelivered: bool
    discarded: bool


def next_runs(runs: Iterable[tuple[str, str]]) -> dict[str, str]:
    """For the ids and states of the tasks with one id of Celery, oldest first, return which task follows which.

    Only a success ends a history. After any other end, the next task is Celery's retry, or the application has sent
    the id again. In both cases, the id would show the earlier end if the next task were removed alone.
    """
    return {task_id: later for (task_id, state), (later, _) in pairwise(runs) if state != TaskState.SUCCEEDED}


def histories(members: Mapping[str, Member], next_run: Mapping[str, str]) -> Iterator[list[Member]]:
    """Divide tasks, given by their ids, into histories. Each begins with its oldest task."""
    neighbours: dict[str, set[str]] = defaultdict(set)
    for member in members.values():
        for other in (member.retry_of, next_run.get(member.task_id)):
            if other is not None and other in members:
                neighbours[member.task_id].add(other)
                neighbours[other].add(member.task_id)
    seen: set[str] = set()
    for first in members:
        history, unseen = [], [first]
        while unseen:
            if (task_id := unseen.pop()) not in seen:
                seen.add(task_id)
                history.append(members[task_id])
                unseen += neighbours[task_id]
        if history:
            yield sorted(history, key=lambda member: (member.created_at, member.task_id))


def is_due(history: Sequence[Member], next_run: Mapping[str, str], rule: Rule) -> bool:
    """Return whether a history can go."""
    succeeded: set[str] = set()  # by themselves, or through a retry
    for member in reversed(history):
        successor = next_run.get(member.task_id) if is_continued(member.state, member.error_code) else None
        if member.state == TaskState.SUCCEEDED or not succeeded.isdisjoint({*member.retries, successor}):
            succeeded.add(member.task_id)
        replaced = member.task_id in succeeded or successor is not None
        before = rule.finished_before if replaced else rule.before(member.state, member.error_code)
        if not _has_ended(member) or member.undelivered or member.key in rule.keep_keys or member.updated_at >= before:
            return False
        if rule.requested and member.delivered_at is not None and member.delivered_at >= before:
            return False
    return True


def done_keys(history: Iterable[Member]) -> set[str | None]:
    """Return the keys whose work is known to be done. A manual retry has the key of its original.

    A success with a discarded result does not count, because the work of an `exactly_once` task is to store it.
    """
    return {member.key for member in history if member.state == TaskState.SUCCEEDED and not member.discarded}


def _has_ended(task: Member) -> bool:
    if task.state == TaskState.NEEDS_REVIEW:
        return bool(task.retries)
    return task.state in COMPLETED

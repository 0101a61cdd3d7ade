"""Bind a confirmation to what its page has described, so that its form does nothing else later. No I/O.

The same button can come to mean something else. Retry stores a failed result, but once that is stored, it runs a
cancelled task. So the form has a *seal* for each task: a short digest of which task it is, and of what the page has
said about it. Only a task that still has its seal is changed.

If there were too many tasks to count, the form only says whether the page has spoken of tasks, results or both.

A seal is no secret and no permission. Whoever can post a form may change tasks anyway.
"""

from __future__ import annotations

import hashlib
from base64 import urlsafe_b64encode
from dataclasses import dataclass
from datetime import UTC
from typing import TYPE_CHECKING, Final, Self

import msgspec

from orbit.protocol.json.values import parse_time
from receiver.tracking.history import key_of
from receiver.tracking.state import DisplayState, Location

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping, Sequence
    from datetime import datetime

    from receiver.tracking.reader import Task

MAX_SEALED: Final = 5000
"""So many seals fit into a form; see `orbit.runtime.monitor.FORM_BYTES`."""
RESULT: Final = "result"
BODY: Final = "body"
TASK: Final = "task"

_SEAL_BYTES: Final = 6
_SEAL_LENGTH: Final = 8
_NOT_STARTED: Final = frozenset({DisplayState.SCHEDULED, DisplayState.WAITING})


def subject_of(task: Task) -> str:
    """Return what an action changes: a RESULT, the BODY of an `exactly_once` task, or the TASK."""
    if task.status.place is not Location.RESULT:
        return TASK
    return BODY if task.facts.is_body else RESULT


def seal(*described: object) -> str:
    """Return a digest of values that JSON can hold."""
    return urlsafe_b64encode(hashlib.sha256(msgspec.json.encode(described)).digest()[:_SEAL_BYTES]).decode()


def _seal_task(task: Task) -> str:
    """A task that becomes due, or moves from the outbox to Orbit, keeps its seal."""
    status = task.status
    if status.place is Location.RESULT:
        return seal(subject_of(task), task.facts.delivery_id, status.state, status.cause)
    if status.state in _NOT_STARTED:
        return seal(TASK, key_of(task.facts) or task.ref, DisplayState.WAITING, status.cause, status.effect)
    return seal(TASK, task.ref, status.state, status.cause, status.effect)


def seal_tasks(tasks: Sequence[Task]) -> dict[str, str]:
    """Return the field of a page that has counted exactly these tasks."""
    return {"seals": "".join(map(_seal_task, tasks))}


def seal_subjects(subjects: Collection[str]) -> dict[str, str]:
    """Return the field of a page that has described these subjects, but could not count all its tasks."""
    return {"subjects": " ".join(sorted(subjects))}


@dataclass(frozen=True, slots=True)
class Consent:
    """What a posted form allows. One without the fields above allows nothing."""

    seals: frozenset[str]
    subjects: frozenset[str]
    shown_at: datetime | None

    @classmethod
    def of(cls, fields: Mapping[str, str]) -> Self:
        """Raises InvalidValue."""
        text, last = fields.get("seals", ""), fields.get("last")
        seals = frozenset(text[start : start + _SEAL_LENGTH] for start in range(0, len(text), _SEAL_LENGTH))
        return cls(seals, frozenset(fields.get("subjects", "").split()), parse_time(last, "last") if last else None)

    def covers(self, task: Task) -> bool:
        """Whether the page has described this task as it is now."""
        if _seal_task(task) in self.seals:
            return True
        if self.shown_at is None or subject_of(task) not in self.subjects:
            return False
        # A list's filter goes by the end of the task, but its result can have failed much later.
        refusal = task.facts.refusal if task.status.place is Location.RESULT else None
        return refusal is None or refusal.first_seen_at.replace(tzinfo=UTC) <= self.shown_at

"""The tasks that a function derives again when its acknowledged result is replayed. No I/O.

Such a function has run before, so Orbit should have these tasks. If it lacks one, the first call may have sent the same
work under another key. So the row is written as `refused`, which the relays of all releases leave alone, and the replay
compares it with Orbit. Its `reason` says how far that has come. Stored rows have these texts, so they may not change.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from orbit.protocol.encrypted import ENCRYPTED
from orbit.protocol.json import strict
from receiver.outbox.keys import DIGEST_LABEL, share_digest

if TYPE_CHECKING:
    from orbit.protocol.http.tasks import SubmitTask, Task

_SOURCE: Final = "made by the replay of task "
UNCHECKED: Final = "it is not compared with Orbit yet"
UNKNOWN: Final = "Orbit does not know its key, but the same work may have run under another"
NOT_ASKED: Final = "the credential lacks tasks:read, so it is not known whether Orbit has its key"

DJANGO_TASK: Final = "django.task"
"""The name of all tasks of `django.tasks`. Beside the arguments, their payload has times, which differ in a replay."""


def unchecked_reason(task_id: str) -> str:
    """Return the `reason` of a row that is written for the replayed result of this task."""
    return f"{_SOURCE}{task_id}; {UNCHECKED}"


def is_unchecked(reason: str | None) -> bool:
    """Whether a refused row only waits for its replay to compare it with Orbit."""
    return reason is not None and reason.startswith(_SOURCE) and reason.endswith(UNCHECKED)


def is_held(reason: str | None) -> bool:
    """Whether a replay has left a refused row to a person."""
    return reason is not None and reason.startswith(_SOURCE) and not reason.endswith(UNCHECKED)


def same_arguments(replayed: SubmitTask, first: Task) -> bool:
    """Whether a replay has given a task the arguments with which Orbit has it."""
    if share_digest((replayed.labels or {}).get(DIGEST_LABEL), (first.labels or {}).get(DIGEST_LABEL)):
        return True
    return arguments_in(replayed.handler, bytes(replayed.payload)) == arguments_in(first.handler, bytes(first.payload))


def arguments_in(handler: str, text: bytes) -> bytes:
    """Return the part of a payload that is the same in a replay, as canonical JSON."""
    payload: Any = strict.parse(text, max_bytes=len(text))
    if handler == DJANGO_TASK and isinstance(payload, dict) and ENCRYPTED not in payload:
        payload = [payload.get(name) for name in ("task", "args", "kwargs")]
    return strict.canonical(payload)

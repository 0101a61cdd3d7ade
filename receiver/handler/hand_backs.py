"""Reads a *hand-back*: the result of an `exactly_once` task, whose *body* still has to run as its handler. No I/O.

The result looks like `{"$exactly_once": "<task id> <versions>", "payload": ...}`. Its first field is the *marker*,
which says that the body has not run yet. The receiver could not tell that from the task's definition, because during a
deploy, the worker's code and the receiver's can differ in this option.

The *versions* tell the receiver which body to call. For an App's task, they are its handler version and its payload
version. For a Celery task, they are one of the tags in CELERY_BODIES.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import msgspec

from orbit.protocol.celery import HANDED_BACK, WITH_END

if TYPE_CHECKING:
    from orbit.protocol.events.event import Event

CELERY: Final = "celery"
"""The payload version of every Celery message. It is also the usual tag in the marker when one is handed back."""
CELERY_WITH_END: Final = "celery-body"
"""The tag if the task's *end* must commit together with its body: its state for Celery's result backend, and the next
tasks of its chain or chord. A receiver of release 0.6.0 cannot do that. It does not know this tag, and so refuses the
result."""
CELERY_ENCRYPTED: Final = "celery-encrypted"
"""The tag for an encrypted message. It means the same as CELERY, but a receiver of 0.6.0 refuses it too."""
CELERY_BODIES: Final = (CELERY, CELERY_WITH_END, CELERY_ENCRYPTED)

USE_ONCE_ADVICE: Final = (
    "replace that option with @once, deploy while its queue is paused, and run `receiver quarantine resubmit --all`"
)
"""The advice for a body that is too slow for the receiver's transaction. Unless the queue is paused for that deploy,
one task could commit twice: once on a worker with the new code, and once through one with the old code."""

MARKER_KEY: Final = "$exactly_once"
"""Canonical JSON has sorted keys, and this one sorts before `payload`, so the text of a result begins with it. Stored
results have this name, so it may never change."""


class _HandedBack(msgspec.Struct):
    payload: msgspec.Raw
    quiet: bool = False


_decode_handed_back: Final = msgspec.json.Decoder(_HandedBack).decode


def is_handed_back(task_id: str, result: str) -> bool:
    """Whether this task's result, as canonical JSON, begins with the marker."""
    return result.startswith(_result_prefix(task_id))


def awaits_body(task_id: str, result: str | None) -> bool:
    """Whether the receiver must call a body for this result.

    The marker alone does not tell that. An ordinary Celery task, which has run in the worker, uses it too, to send its
    outcome to the result backend. Its marker has the tag `celery-end` (`WITH_END`), and no body is left to run.
    """
    if result is None or not is_handed_back(task_id, result):
        return False
    return not result.startswith(HANDED_BACK + task_id + WITH_END)


def _result_prefix(task_id: str) -> str:
    return f'{{"{MARKER_KEY}":"{task_id} '


def handed_back_versions(event: Event) -> str | None:
    """Return the versions of the task if its worker has handed the payload back, and otherwise None."""
    prefix = _result_prefix(event.task_id)
    if event.result is None or not event.result.startswith(prefix):
        return None
    return event.result[len(prefix) : event.result.index('"', len(prefix))]


def handed_back_payload(event: Event) -> bytes:
    return bytes(_decode_handed_back(event.result or "").payload)


def can_skip_announcement(event: Event) -> bool:
    """Whether the worker has set `quiet` in `hand_back`, so that the body's success needs no announcement."""
    return _decode_handed_back(event.result or "").quiet

"""Reads a *hand-back*: the result of an `exactly_once` task, whose *body* still has to run as its handler. No I/O.

The result has a `payload`, after the marker of `orbit.protocol.marker`, which says that the body has not run yet. The
receiver could not tell that from the task's definition, because during a deploy, the worker's code and the receiver's
can differ in this option.

The marker's tag has the *versions*, which tell the receiver which body to call. For an App's task, they are its handler
version and its payload version. For a Celery task, they are one of CELERY_BODIES.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import msgspec

from orbit.protocol import marker

if TYPE_CHECKING:
    from orbit.protocol.events.event import Event

CELERY: Final = "celery"
"""The usual tag for a Celery message."""
CELERY_WITH_END: Final = "celery-body"
"""The tag if the task's *end* must commit together with its body: its state for Celery's result backend, and the next
tasks of its chain or chord."""
CELERY_ENCRYPTED: Final = "celery-encrypted"
"""The tag for an encrypted message. It means the same as CELERY."""
CELERY_BODIES: Final = (CELERY, CELERY_WITH_END, CELERY_ENCRYPTED)

USE_ONCE_ADVICE: Final = (
    "replace that option with @once, deploy while its queue is paused, and run `receiver quarantine resubmit --all`"
)
"""The advice for a body that is too slow for the receiver's transaction. Unless the queue is paused for that deploy,
one task could commit twice: once on a worker with the new code, and once through one with the old code."""


class _HandedBack(msgspec.Struct):
    payload: msgspec.Raw
    quiet: bool = False


_decode_handed_back: Final = msgspec.json.Decoder(_HandedBack).decode


def handed_back_versions(event: Event) -> str | None:
    """Return the versions of the task if its worker has handed the payload back, and otherwise None."""
    return marker.tag_of(event.task_id, event.result)


def handed_back_payload(event: Event) -> bytes:
    return bytes(_decode_handed_back(event.result or "").payload)


def can_skip_announcement(event: Event) -> bool:
    """Whether the worker has set `quiet` in `hand_back`, so that the body's success needs no announcement."""
    return _decode_handed_back(event.result or "").quiet

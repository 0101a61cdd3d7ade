"""Reads a *hand-back*, the result that releases up to 0.14.0 have stored for an `exactly_once` task. No I/O.

Their workers did not run such a task, but returned its `payload`, after the marker of `orbit.protocol.marker`. The
task's function, its *body*, then ran as the result function. Now the task is submitted again instead; see
`receiver.exactly_once.resubmission`.

The marker's tag has the *versions*. For an App's task, they are its handler version and its payload version. For a
Celery task, they are one of CELERY_BODIES.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import msgspec

from orbit.protocol import marker

if TYPE_CHECKING:
    from orbit.protocol.events.event import Event

CELERY_WITH_END: Final = "celery-body"
"""The tag if the task's state and next steps were to commit with its body, for our result backend."""
CELERY_ENCRYPTED: Final = "celery-encrypted"
CELERY_BODIES: Final = ("celery", CELERY_WITH_END, CELERY_ENCRYPTED)


class _HandedBack(msgspec.Struct):
    payload: msgspec.Raw


_decode_handed_back: Final = msgspec.json.Decoder(_HandedBack).decode


def handed_back_versions(event: Event) -> str | None:
    """Return the versions of the task if its worker has handed the payload back, and otherwise None."""
    return marker.tag_of(event.task_id, event.result)


def handed_back_payload(event: Event) -> bytes:
    return bytes(_decode_handed_back(event.result or "").payload)

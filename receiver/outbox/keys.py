"""Generate the idempotency key of a task that is submitted without one, and compare such tasks after a replay. No I/O.

A task without a key normally gets a random one, and so always runs. Tasks that a result function submits are different,
because a replay calls that function again. What it submits then must be the tasks that Orbit already has. So there, the
key is *derived* from the event. It is not derived from the payload, because an `AUTO_INCREMENT` number or a time in the
payload would differ in the replay.
"""

from __future__ import annotations

import hashlib
from typing import TYPE_CHECKING, Any

from orbit.protocol.celery_names import DJANGO_TASK_HANDLER
from orbit.protocol.encrypted import ENCRYPTED
from orbit.protocol.json import strict
from orbit.protocol.keys import random_key
from receiver.core.context.origin import ORIGIN, NotDerivable
from receiver.core.records.outbox.states import DERIVED_PREFIX
from receiver.outbox.records.inserts import DIGEST_LABEL

if TYPE_CHECKING:
    from orbit.protocol.http.tasks import SubmitTask, Task


class DerivedKey(str):
    """A key that was just derived. If the outbox already has it, the new task is a duplicate, whatever its payload.

    With an explicit key, another payload is an error. The prefix cannot tell the two apart, because an application can
    pass the text of a derived key as an explicit one, as in `key=event.key`. So this is a class of its own.
    """

    __slots__ = ()


def generate_key(name: str) -> str:
    """Return a key for the task `name`: a derived one in a result function, else a random one. Raises NotDerivable."""
    # The origin `has_ended` for code that has outlived the call of its result function.
    if (origin := ORIGIN.get()) is None or origin.has_ended:
        return random_key()
    if origin.reader is None:
        raise NotDerivable(
            f"{name}: your handler has had this result, so a task without a key would run a second time; leave it"
            " out, or give it a key that follows from its event"
        )
    if origin.event_id is None:
        # The function handles a batch of events, so it is unknown from which of them this task follows.
        raise NotDerivable(
            f"{name}: a batch function gets other lists in a replay, so no key can be derived for its tasks, and they"
            " would run again; give each a key that follows from its event"
        )
    # `reader` tells apart two subscriptions that get the same event. The counter tells apart the tasks with one name
    # that this call submits. Stored keys depend on this text, so it may never change.
    return derive_key(f"{origin.reader}\n{origin.event_id}\n{name}\n{next(origin.task_counters[name])}")


def derive_key(text: str) -> DerivedKey:
    return DerivedKey(DERIVED_PREFIX + hashlib.sha256(text.encode()).hexdigest()[:24])


def share_digest(digests: str | None, other_digests: str | None) -> bool:
    """Whether two values of the label `DIGEST_LABEL` have a digest in common, so their tasks have equal arguments.

    The label has a digest of the task's arguments. An encrypted task has one for each of its sender's encryption keys,
    separated by spaces, so that tasks can be compared across a key rotation.
    """
    return not set((digests or "").split()).isdisjoint((other_digests or "").split())


def has_same_arguments(replayed: SubmitTask, first: Task) -> bool:
    if share_digest((replayed.labels or {}).get(DIGEST_LABEL), (first.labels or {}).get(DIGEST_LABEL)):
        return True
    return canonical_arguments(replayed.handler, bytes(replayed.payload)) == canonical_arguments(
        first.handler, bytes(first.payload)
    )


def canonical_arguments(handler: str, text: bytes) -> bytes:
    """Return the part of a payload that is the same in a replay, as canonical JSON."""
    payload: Any = strict.parse(text, max_bytes=len(text))
    # Besides the arguments, a payload of `django.tasks` has times that a replay changes.
    if handler == DJANGO_TASK_HANDLER and isinstance(payload, dict) and ENCRYPTED not in payload:
        payload = [payload.get(name) for name in ("task", "args", "kwargs")]
    return strict.canonical(payload)

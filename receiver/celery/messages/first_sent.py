"""Record when the application first sent the work that a message belongs to.

A revocation only applies to work that was sent before it, so workers compare the two times. But a retry, a replacement
and a later step are sent by Celery, not by the application. They count as sent with the first task, however late they
follow, so each inherits two fields from that task's message:

- `first_key` is the first task's idempotency key. It finds that task's row in the outbox, which has the time by the
  database's clock.
- `sent_at` is the Unix time of its sender, because retention can remove that row before the work has ended.

Tasks that are already queued have these fields, so they may never change.
"""

from __future__ import annotations

import math
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from datetime import UTC, datetime
from typing import Any, Final, NamedTuple

from receiver.celery.messages import steps
from receiver.core.records.outbox.states import is_derived

KEY_FIELD: Final = "first_key"
TIME_FIELD: Final = "sent_at"


class FirstSent(NamedTuple):
    """The key of the first task, and its sender's time in UTC. A message stored by 0.6.0 can lack both."""

    key: str | None
    at: datetime | None


class _RunningTask(NamedTuple):
    request: Mapping[str, Any]
    step_ids: frozenset[str]
    inherited: Mapping[str, object]


_RUNNING_TASK: Final[ContextVar[_RunningTask | None]] = ContextVar("receiver_celery_first_sent", default=None)


def from_message(message: Mapping[str, Any], key: str | None) -> FirstSent:
    """Return when the work of a stored message was first sent. `key` is that of the message's own task."""
    at = None
    with suppress(KeyError, TypeError, ValueError, OverflowError, OSError):  # anybody can submit a payload to Orbit
        at = datetime.fromtimestamp(int(message[TIME_FIELD]), UTC).replace(tzinfo=None)
    return FirstSent(_first_key(message, key), at)


@contextmanager
def propagate(
    message: Mapping[str, Any], key: str | None, request: Mapping[str, Any], step_ids: frozenset[str]
) -> Iterator[None]:
    """Pass the fields of a running message on to its retry, its replacement and the steps in `step_ids`."""
    fields = {KEY_FIELD: _first_key(message, key), TIME_FIELD: message.get(TIME_FIELD)}
    inherited = {name: value for name, value in fields.items() if value is not None}
    token = _RUNNING_TASK.set(_RunningTask(request, step_ids, inherited))
    try:
        yield
    finally:
        _RUNNING_TASK.reset(token)


def fields_for_new_message(headers: Mapping[str, Any], step_id: str) -> Mapping[str, object]:
    """Return the fields for a message that is being published.

    New work needs no `first_key`, because that is its own key.
    """
    running = _RUNNING_TASK.get()
    if running and (step_id in running.step_ids or steps.is_successor(headers, running.request)):
        return running.inherited
    return {TIME_FIELD: math.ceil(time.time())}


def _first_key(message: Mapping[str, Any], key: str | None) -> str | None:
    """Return the key of the first task, or None for a stored message without our fields that may be a later step."""
    if KEY_FIELD in message:
        return str(message[KEY_FIELD])
    # A later step has a key that was derived from its parent, not a random one.
    may_be_later_step = TIME_FIELD not in message and is_derived(key or "")
    return None if may_be_later_step else key

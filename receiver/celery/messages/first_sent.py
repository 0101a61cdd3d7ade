"""When the application has sent a message's work, which decides whether a revocation is meant for it. No I/O.

A retry, a replacement and a later step are not sent by the application. They count as sent with the first task, however
late they follow, so each inherits two members of its message. Waiting tasks have these, so they may never change:

- `first_key` is that task's key. Its row in the outbox has the time by the database's clock.
- `sent_at` is the Unix time of its sender, because retention can remove that row before the work has ended.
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
from receiver.outbox.keys import is_derived

KEY: Final = "first_key"
TIME: Final = "sent_at"


class FirstSent(NamedTuple):
    """The key of the first task, and its sender's time in UTC. A message of 0.6.0 can lack both."""

    key: str | None
    at: datetime | None


class _Running(NamedTuple):
    request: Mapping[str, Any]
    foretold: frozenset[str]
    inherited: Mapping[str, object]


_RUNNING: Final[ContextVar[_Running | None]] = ContextVar("receiver_celery_first_sent", default=None)


def of(message: Mapping[str, Any], key: str | None) -> FirstSent:
    """Return what is known of a stored message, whose own task has this key."""
    at = None
    with suppress(KeyError, TypeError, ValueError, OverflowError, OSError):  # anybody can submit a payload to Orbit
        at = datetime.fromtimestamp(int(message[TIME]), UTC).replace(tzinfo=None)
    return FirstSent(_first_key(message, key), at)


@contextmanager
def passing_on(
    message: Mapping[str, Any], key: str | None, request: Mapping[str, Any], foretold: frozenset[str]
) -> Iterator[None]:
    """Let the successors and the foretold steps of a running message inherit from it."""
    members = {KEY: _first_key(message, key), TIME: message.get(TIME)}
    inherited = {name: value for name, value in members.items() if value is not None}
    token = _RUNNING.set(_Running(request, foretold, inherited))
    try:
        yield
    finally:
        _RUNNING.reset(token)


def members_for(headers: Mapping[str, Any], step_id: str) -> Mapping[str, object]:
    """Return the members for a message that is being published."""
    running = _RUNNING.get()
    if running and (step_id in running.foretold or steps.is_successor(headers, running.request)):
        return running.inherited
    return {TIME: math.ceil(time.time())}


def _first_key(message: Mapping[str, Any], key: str | None) -> str | None:
    if KEY in message:
        return str(message[KEY])
    may_be_step_of_old_release = TIME not in message and is_derived(key or "")
    return None if may_be_step_of_old_release else key

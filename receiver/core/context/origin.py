"""Identifies a call of a result function.

A result function can submit tasks without giving them a key. After a restore of the database, a replay calls the
function again for the same event, and must not create those tasks a second time. So `receiver.outbox.keys` derives
their keys from the call's `Origin`, which is the same in the replay.
"""

from __future__ import annotations

from collections import defaultdict
from contextvars import ContextVar
from dataclasses import dataclass, field
from itertools import count
from typing import Final

from orbit.sdk.errors import InvalidRequest
from receiver.core.stored_paths import keeps_path


@keeps_path
class NotDerivable(InvalidRequest):
    """A batch function, or that of `receiver reprocess`, has submitted a task without a key."""


@dataclass(slots=True)
class Origin:
    """What the keys of the tasks that one call submits are derived from."""

    reader: str | None = ""
    """Tells apart the consumers that get the same event, such as two subscriptions. None is `receiver reprocess`."""
    event_id: str | None = None
    """The event that the function has got, or None for a batch function."""
    task_counters: defaultdict[str, count[int]] = field(default_factory=lambda: defaultdict(count))
    """Numbers the tasks that the call submits, separately for each task name."""
    has_ended: bool = False
    """Whether the call is over. A thread or asyncio task that it has started can outlive it. The tasks that such code
    submits then do not belong to the event, and get random keys.
    """


ORIGIN: Final[ContextVar[Origin | None]] = ContextVar("receiver_origin", default=None)
"""The origin of the running call.

Unlike `CURRENT_CALL`, it is also set in the call's `on_commit` callbacks, because a replay runs those again too.
"""

REPLAYED_TASK: Final[ContextVar[str | None]] = ContextVar("receiver_replayed_task", default=None)
"""The id of the task whose result is being replayed, if the receiver had acknowledged that result before.

The function has then had this result once, so Orbit may already have the tasks that it submits. Like `ORIGIN`, this is
also set in the call's callbacks.
"""

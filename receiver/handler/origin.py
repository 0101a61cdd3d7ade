"""What a call of a result function is known by, also in a replay. `receiver.outbox.keys` derives keys from it."""

from __future__ import annotations

from collections import defaultdict
from contextvars import ContextVar
from dataclasses import dataclass, field
from itertools import count
from typing import Final

from orbit.sdk.errors import InvalidRequest


class NotDerivable(InvalidRequest):
    """A result function has submitted a task without a key, but a replay could not find that task again."""


@dataclass(slots=True)
class Origin:
    """One call of a result function."""

    reader: str = ""
    """Tells apart those who get the same event, such as two subscriptions."""
    event_id: str | None = None
    """None for a batch function."""
    task_counters: defaultdict[str, count[int]] = field(default_factory=lambda: defaultdict(count))
    """Counts the call's tasks by their names."""
    has_ended: bool = False
    """Code that the call has started can outlive it. Its tasks then have nothing to do with the event."""


ORIGIN: Final[ContextVar[Origin | None]] = ContextVar("receiver_origin", default=None)
"""Unlike the call itself, this is also set in its `on_commit` callbacks, because a replay runs those again too."""

REPLAYED_TASK: Final[ContextVar[str | None]] = ContextVar("receiver_replayed_task", default=None)
"""In a call for an acknowledged result that is replayed, and in its callbacks, this is the id of the result's task."""

"""What an App must know of a task whose whole function is inside `once`."""

from __future__ import annotations

from contextvars import ContextVar
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from orbit.mysql.dsn import DSN
    from orbit.protocol.events.event import Event

MARKER_ATTRIBUTE: Final = "_receiver_once"
"""The attribute in which the function that `once` returns refers to itself."""

DEFAULT_MAX_ATTEMPTS: Final = 10

TASK_DSN: Final[ContextVar[DSN | None]] = ContextVar("receiver_task_dsn", default=None)
"""The database of `exactly_once` tasks in a test or a replay, which need not be the one in the environment."""

LOST_SUCCESS: Final[ContextVar[Event | None]] = ContextVar("receiver_lost_success", default=None)
"""The result whose task a replay is calling again."""


def is_wholly_once(function: object) -> bool:
    """Whether `once` is the outermost decorator of this function.

    Another decorator around it copies the marker, but does not count, because it can have side effects of its own.
    """
    return function is not None and getattr(function, MARKER_ATTRIBUTE, None) is function

"""The attempt to which the running code belongs, for a library that the handler calls. Not for applications."""

from __future__ import annotations

from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit.protocol.json.strict import Value
    from orbit.sdk.runner.handlers import RegisteredHandler, TaskContext


class Stopped(BaseException):
    """Ends a handler that was told to stop, with an unknown effect. `except Exception` lets it pass."""


class GaveWay(Stopped):
    """Ends a handler whose worker drains, with nothing half done, so that its next attempt goes on elsewhere."""


@dataclass(slots=True, eq=False)
class RunningAttempt:
    """An attempt whose handler is about to be called, or is running."""

    handler: RegisteredHandler
    payload: Value = field(repr=False)
    context: TaskContext
    queue_id: str
    is_draining: Callable[[], bool] = bool
    """Whether the worker waits for its handlers to end. Safe in any thread."""
    is_overdue: Callable[[], bool] = bool
    """Whether the attempt's lease is over by the clock. After a freeze, the handler can run before it is told so."""
    is_idempotent: bool = False
    """A handler that runs many kinds of task sets this if the running one allows a repetition."""
    state: dict[object, Any] = field(default_factory=dict, repr=False)
    """What libraries keep for the time of the attempt."""


ATTEMPT: Final[ContextVar[RunningAttempt | None]] = ContextVar("orbit_attempt", default=None)

RUNNING: Final[set[RunningAttempt]] = set()
"""The attempts whose handlers run in this process. A thread that one of them starts does not inherit `ATTEMPT`."""

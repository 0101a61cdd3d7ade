"""What is kept of a call of `execute_later`, so that a later error can be traced back to it. No I/O."""

from __future__ import annotations

import inspect
import traceback
from itertools import islice
from types import FunctionType, TracebackType
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeVar

from receiver.core.handler.sql.errors import QUOTED_CHARACTERS
from receiver.core.handler.sql.guard import Advice

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from types import CodeType

    from orbit.protocol.events.event import Event
    from receiver.core.inbox.outcome import HandlerFailed

E = TypeVar("E", bound=BaseException)

OPTION: Final = "receiver_queued"
"""The execution option in which a `Queued` passes through SQLAlchemy to the cursor."""

_MAX_FRAMES: Final = 32
_BYTES_WITHOUT_STACK: Final = 192
_BYTES_PER_FRAME: Final = 96
_OUR_MODULES: Final = "receiver.core.handler."
_RUNS_HANDLERS: Final = "receiver.core.handler.running.invoke"
_NO_MATCH: Final = Advice("a statement with must_match=True has matched no row")
_NO_AWAIT: Final = Advice("None was awaited: execute_later() returns nothing, so call it without await")
_AWAITED_NONE: Final = ("object NoneType can't be used in 'await' expression", "'NoneType' object can't be awaited")
"""Python's message before 3.14, and since."""


class Owner(NamedTuple):
    """The events of a call of the handler, and the function that turns an exception into that call's failure."""

    events: Sequence[Event]
    to_failure: Callable[[BaseException], HandlerFailed]


class _Place(NamedTuple):
    module: object
    code: CodeType
    line: int


class Queued:
    """One call of `execute_later`, with the stack at that moment.

    It keeps no frames, because their variables would keep a coroutine alive whose `await` was forgotten.
    """

    def __init__(self, owner: Owner, *, must_match: bool) -> None:
        self.owner = owner
        self.must_match = must_match
        self._stack: list[_Place] = []
        for frame, line in islice(traceback.walk_stack(inspect.currentframe()), _MAX_FRAMES):
            if (module := frame.f_globals.get("__name__")) == _RUNS_HANDLERS:
                break
            if not f"{module}".startswith(_OUR_MODULES):
                self._stack.append(_Place(module, frame.f_code, line))

    @property
    def size_bytes(self) -> int:
        """About how much memory this object takes."""
        return _BYTES_WITHOUT_STACK + _BYTES_PER_FRAME * len(self._stack)

    def locate(self, error: E) -> E:
        """Give an exception the traceback that it would have if `execute_later` had raised it."""
        trace = None
        for module, code, line in self._stack:
            renamed = _own_frame.__code__.replace(
                co_filename=code.co_filename, co_name=code.co_name, co_firstlineno=code.co_firstlineno
            )
            frame = FunctionType(renamed, {"__name__": module, "inspect": inspect})()
            trace = TracebackType(trace, frame, -1, line)
        return error.with_traceback(trace)


def no_match(sql: str) -> LookupError:
    error = LookupError(f"no row matches: {sql[:QUOTED_CHARACTERS]}")
    error.add_note(_NO_MATCH)
    return error


def explain_await(error: Exception) -> None:
    """Add advice to Python's error for `await transaction.execute_later(...)`.

    An awaitable that raises a better error cannot be returned instead: a handler may return it, and then it is awaited.
    """
    if type(error) is TypeError and any(type(text) is str and text in _AWAITED_NONE for text in error.args):
        *_, (frame, _) = traceback.walk_tb(error.__traceback__)
        if "execute_later" in frame.f_code.co_names:
            error.add_note(_NO_AWAIT)


def _own_frame() -> Any:
    return inspect.currentframe()

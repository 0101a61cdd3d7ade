"""Warns about a function that calls SQLAlchemy's `commit()` inside `once`, where that only sets a savepoint."""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from itertools import dropwhile
from logging import getLogger
from typing import TYPE_CHECKING, Any, Final

from orbit.sdk.usercode.exceptions import is_ours
from orbit.sdk.usercode.functions import called
from receiver.core.orm import after_commit
from receiver.receipts.call import name_of

if TYPE_CHECKING:
    from types import FrameType

_LIBRARY_PACKAGES: Final = frozenset({"sqlalchemy", "flask_sqlalchemy", "contextlib"})
_OUR_COMMITTING_MODULES: Final = frozenset(f"receiver.receipts.{name}" for name in ("binding", "guarded", "sessions"))

_CURRENT_FUNCTION: Final[ContextVar[Callable[..., Any] | None]] = ContextVar("receiver_once_function", default=None)
_WARNED: Final[set[tuple[str, str]]] = set()
"""The functions that have had their warning, by name and place, because a closure or a partial is new for each call."""

_standard_log: Final = getLogger("receiver.once")


@contextmanager
def attribute_commits_to(function: Callable[..., Any]) -> Iterator[None]:
    token = _CURRENT_FUNCTION.set(function)
    try:
        yield
    finally:
        _CURRENT_FUNCTION.reset(token)


def warn_about_commit() -> None:
    """Warn if this is the first commit of the running function in this process. Call it from a commit's hook."""
    if (function := _CURRENT_FUNCTION.get()) is None:
        return
    name, definition = name_of(function), _definition_of(function)
    if (name, definition) in _WARNED:
        return
    user_frames = []
    # From the inside out, the stack has our hook, then SQLAlchemy and the user's code, and then our code that has
    # called the function.
    frames = (frame for frame in _caller_frames() if frame.f_globals.get("__name__") != after_commit.__name__)
    for frame in dropwhile(is_ours, frames):
        if is_ours(frame):
            # Our own code has made this commit, as at the end of an inner call of `once`.
            if frame.f_globals["__name__"] in _OUR_COMMITTING_MODULES:
                return
            break
        user_frames.append(frame)
    _WARNED.add((name, definition))
    _standard_log.warning(
        "once: %s commits at %s, which only sets a savepoint. Until the function has returned, others see none of its"
        " rows, its locks stay, and at REPEATABLE READ so does its snapshot. Its rows can still be rolled back, after"
        " it has released a lock of its own or deleted a file. Remove the commit. If it must be a real one, use"
        " first_time instead of once, with a key for each transaction that the function commits",
        name,
        _line_of_application(user_frames) or f"an unknown line (it begins at {definition})",
    )


def _line_of_application(frames: list[FrameType]) -> str | None:
    """Return the `file:number` of the user's commit, given the frames from the inside out.

    There is none if another asyncio task or thread commits, as with `asyncio.shield(session.commit())`.
    """
    for frame in frames:
        package = _package_of(frame)
        # A method named `commit`, as in a subclass of Session, only passes the call on, as the libraries do.
        if package in _LIBRARY_PACKAGES or frame.f_code.co_name == "commit":
            continue
        if package in sys.stdlib_module_names:
            return None
        return f"{frame.f_code.co_filename}:{frame.f_lineno}"
    return None


def _caller_frames() -> Iterator[FrameType]:
    """Yield the callers from the inside out. An async session commits in a greenlet, whose parent has the rest."""
    greenlets = sys.modules.get("greenlet")
    greenlet = greenlets.getcurrent() if greenlets else None
    frame = inspect.currentframe()
    while frame is not None:
        yield frame
        frame = frame.f_back
        if frame is None and greenlet is not None and (greenlet := greenlet.parent) is not None:
            frame = greenlet.gr_frame


def _package_of(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__")).partition(".")[0]


def _definition_of(function: Callable[..., Any]) -> str:
    code = getattr(inspect.unwrap(called(function)), "__code__", None)
    return "an unknown place" if code is None else f"{code.co_filename}:{code.co_firstlineno}"

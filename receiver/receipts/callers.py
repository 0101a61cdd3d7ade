"""Records which lines of the application have led to a call of `once`, and compares them between attempts."""

from __future__ import annotations

import sys
from functools import lru_cache
from itertools import islice, takewhile
from traceback import walk_stack
from types import CodeType, FrameType
from typing import Final

from orbit.sdk.runner.current import ATTEMPT
from receiver.receipts.functions import digest_of_bytecode, is_other_line, short_digest

_MAX_FRAMES: Final = 10
"""Keeps a note short. Calls that only differ further out need a review."""
_RUNNERS: Final = sys.stdlib_module_names | {"celery", "orbit", "receiver"}
"""These packages call a task's code. Their own lines can differ between two attempts that make the same call."""


def callers_from(frame: FrameType) -> str | None:
    """Return a digest of the code and the line, for this frame and its callers in the running task."""
    if ATTEMPT.get() is None:
        return None
    frames = takewhile(_is_in_task, (caller for caller, _ in walk_stack(frame)))
    return ",".join(map(_line_of, islice(frames, _MAX_FRAMES))) or None


def is_other_call(first: str | None, second: str | None) -> bool:
    """Whether two values of `callers_from` come from different lines of one unchanged function.

    That function may reach `once` through helpers, if both calls have passed the same lines of the same code.
    """
    if first is None or second is None:
        return False
    for earlier, later in zip(first.split(","), second.split(","), strict=False):
        if earlier != later:
            return is_other_line(earlier, later)
    return False


def _is_in_task(frame: FrameType) -> bool:
    """A module that the task imports only defines wrappers, which does not show who calls them."""
    package = str(frame.f_globals.get("__name__")).partition(".")[0]
    return package not in _RUNNERS and frame.f_code.co_name != "<module>"


def _line_of(frame: FrameType) -> str:
    return f"{_digest_of_function(frame.f_code)} {frame.f_lineno - frame.f_code.co_firstlineno}"


@lru_cache(256)
def _digest_of_function(code: CodeType) -> str:
    """Stored notes depend on this formula. It does not change if the function moves within its file."""
    constants = [_describe(constant) for constant in code.co_consts]
    return short_digest(repr((code.co_qualname, digest_of_bytecode(code), code.co_names, constants)))


def _describe(constant: object) -> str:
    """Return a text that is the same in every process, unlike the `repr` of code or of a set."""
    if isinstance(constant, CodeType):
        return _digest_of_function(constant)
    return repr(sorted(map(repr, constant)) if isinstance(constant, frozenset) else constant)

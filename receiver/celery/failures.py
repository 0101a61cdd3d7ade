"""Convert the exception of a Celery task into the forms in which it is stored, each with a bounded size."""

from __future__ import annotations

import inspect
import traceback
from collections.abc import Mapping
from types import CodeType, FunctionType
from typing import Any, Final

from celery.utils.serialization import ensure_serializable
from kombu.utils import json

from orbit.runtime.exceptions import class_name, line_among, members, portable, traceback_of
from orbit.runtime.tracebacks import cut_traceback

REQUEUE_PAUSE_S: Final = 1.0
"""The delay before a task that has raised `Reject(requeue=True)` runs again. Without it, a task that is always rejected
would fill the database. It only applies after the first few requeues.
"""

_MAX_TEXT_LENGTH: Final = 4000
_MAX_MESSAGE_LENGTH: Final = 1000
_MAX_ARGUMENTS: Final = 20

_task_functions: Final[set[CodeType]] = set()
"""The code of the tasks' functions, and of the methods that a task's class defines itself."""
_run_methods: Final[set[CodeType]] = set()


class Discarded(Exception):
    """Releases up to 0.14.0 have stored this exception for an `exactly_once` task that an operator has given up."""


def failure_details(error: BaseException) -> dict[str, str]:
    """Return what Orbit stores of an exception, to show it and to count the failures that have the same cause."""
    described = cut_traceback(error)
    lines = "".join(line[:_MAX_MESSAGE_LENGTH].rstrip("\n") + "\n" for line in described.format())
    return {
        "exception": class_name(error),
        "line": portable(_failing_line(error)),
        "message": _as_utf8(str(described))[:_MAX_MESSAGE_LENGTH],
        "traceback": _as_utf8(lines)[-_MAX_TEXT_LENGTH:],
    }


def register_task_code(task: Any) -> None:
    """Remember where a task's own code begins, so that no failure is blamed on a base class or a decorator."""
    if task.name.startswith("celery."):  # such a task only calls others
        return
    for name, value in vars(task.__class__).items():
        if name != "__call__" and type(value) in (FunctionType, staticmethod):  # `isinstance` would evaluate a proxy
            _task_functions.update(_code_of(value))
    _run_methods.update(_code_of(task.run))


def _code_of(function: Any) -> list[CodeType]:
    code = getattr(inspect.unwrap(function), "__code__", None)
    return [] if code is None else [code]


def _failing_line(error: BaseException) -> str:
    """Return the `file:line` that an exception is blamed on: the innermost one in the user's code, if there is one.

    The frames that lead to the task's own function are ignored. Of an exception group, the first member counts.
    """
    frames = list(traceback.walk_tb(traceback_of(members(error)[0])))
    codes = [frame.f_code for frame, _ in frames]
    first_own_frame = _index_of_task_code(codes)
    return line_among([f"{frame.f_code.co_filename}:{number}" for frame, number in frames[first_own_frame:]])


def _index_of_task_code(codes: list[CodeType]) -> int:
    for registered in (_task_functions, _run_methods):
        for index, code in enumerate(codes):
            if code in registered:
                return index
    return 0


def _as_utf8(text: str) -> str:
    """Escape what UTF-8 cannot encode. A file's name can have half of a surrogate pair."""
    return text.encode(errors="backslashreplace").decode()


def serialize_exception(error: BaseException) -> dict[str, object]:
    """Return an exception in the form of Celery's result backends, with a bounded size.

    Its arguments are shortened one by one, because its class may need all of them.
    """
    args = [_truncate_argument(argument) for argument in ensure_serializable(error.args[:_MAX_ARGUMENTS], json.dumps)]
    error_class = type(error)
    return {"exc_type": error_class.__qualname__, "exc_module": error_class.__module__, "exc_message": args}


def _truncate_argument(argument: object) -> object:
    if len(json.dumps(argument)) <= _MAX_TEXT_LENGTH:
        return argument
    return argument[:_MAX_MESSAGE_LENGTH] if isinstance(argument, bytes) else truncate_text(str(argument))


def truncate_text(text: str) -> str:
    left_out = len(text) - _MAX_TEXT_LENGTH
    return f"{text[:_MAX_TEXT_LENGTH]}... ({left_out} more characters)" if left_out > 0 else text


def truncate_traceback(text: str | None) -> str | None:
    """Return both ends of a long traceback. Its end alone may be nothing but the exception's message."""
    if text is None or len(text) <= 2 * _MAX_TEXT_LENGTH:
        return text
    return f"{truncate_text(text[:-_MAX_TEXT_LENGTH])}\n{text[-_MAX_TEXT_LENGTH:]}"


def restore_exception(end: Mapping[str, str], task: Any) -> Exception:
    described = json.loads(end["error"])
    error: Exception = task.backend.exception_to_python(described["exception"])
    if described["traceback"]:
        error.add_note(f"The body raised it here:\n{described['traceback']}")
    return error

"""How a task's exception is stored: in Orbit, in a result backend, and in an announcement."""

from __future__ import annotations

import traceback
from collections.abc import Mapping
from typing import Any, Final

from celery.utils.serialization import ensure_serializable
from kombu.utils import json

from orbit.runtime.exceptions import class_name, portable_line

REQUEUE_PAUSE_S: Final = 1.0
"""Without a pause, a task that is always rejected would fill the database."""

_TEXT_MOST: Final = 4000
_MESSAGE_MOST: Final = 1000
_ARGUMENTS_MOST: Final = 20


class Discarded(Exception):
    """A person has discarded the result for which an `exactly_once` body would have run."""


def details_of(error: BaseException) -> dict[str, str]:
    """Return what Orbit stores of any task's exception, for its page and its count of causes."""
    described = traceback.TracebackException.from_exception(error)
    lines = "".join(line[:_MESSAGE_MOST].rstrip("\n") + "\n" for line in described.format())
    return {
        "exception": class_name(error),
        "line": portable_line(error),
        "message": _as_utf8(str(described))[:_MESSAGE_MOST],
        "traceback": _as_utf8(lines)[-_TEXT_MOST:],
    }


def _as_utf8(text: str) -> str:
    """A file's name can have half of a surrogate pair."""
    return text.encode(errors="backslashreplace").decode()


def short_form_of(error: BaseException) -> dict[str, object]:
    """Return an exception in the form of Celery's result backends, with a bounded size.

    Its arguments are shortened one by one, because its class may need all of them.
    """
    args = [_short_argument(argument) for argument in ensure_serializable(error.args[:_ARGUMENTS_MOST], json.dumps)]
    kind = type(error)
    return {"exc_type": kind.__qualname__, "exc_module": kind.__module__, "exc_message": args}


def _short_argument(argument: object) -> object:
    if len(json.dumps(argument)) <= _TEXT_MOST:
        return argument
    return argument[:_MESSAGE_MOST] if isinstance(argument, bytes) else shortened(str(argument))


def shortened(text: str) -> str:
    """Return the beginning of a text, and say how much is left out."""
    left_out = len(text) - _TEXT_MOST
    return f"{text[:_TEXT_MOST]}... ({left_out} more characters)" if left_out > 0 else text


def short_traceback(text: str | None) -> str | None:
    """Return both ends of a long traceback. Its end alone may be nothing but the exception's message."""
    if text is None or len(text) <= 2 * _TEXT_MOST:
        return text
    return f"{shortened(text[:-_TEXT_MOST])}\n{text[-_TEXT_MOST:]}"


def end_of(error: Exception) -> dict[str, object]:
    """Return the `end` that announces a failure. It has the exception in the form of Celery's result backends."""
    exception = short_form_of(error)
    where = "".join(traceback.format_tb(error.__traceback__))[-_TEXT_MOST:]
    # As text within the text, because a task's payload may not have every string that an exception can have.
    described = json.dumps({"exception": exception, "traceback": where})
    # A worker of 0.5.0 only knows `state` and `code`, and reports a WorkerLostError with them.
    return {"state": "FAILED", "code": "TASK_RAISED", "error": described}


def error_in(end: Mapping[str, str], task: Any) -> Exception:
    """Return the exception that `end_of` has described."""
    described = json.loads(end["error"])
    error: Exception = task.backend.exception_to_python(described["exception"])
    if described["traceback"]:
        error.add_note(f"The body raised it here:\n{described['traceback']}")
    return error

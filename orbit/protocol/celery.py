"""Read what a task of Celery has stored, for pages and commands. Only `receiver.celery` writes these forms.

Any release can have written them, and anybody can submit a task that looks like one. So whatever is missing or has
another form is left out. A message's body is never read, because it has the arguments that `argsrepr` hides.
"""

from __future__ import annotations

import json
import re
from typing import Any, Final
from uuid import UUID

import msgspec
from msgspec.structs import replace

from orbit.protocol import marker
from orbit.protocol.celery_names import CARRIERS
from orbit.protocol.encrypted import ENCRYPTED
from orbit.protocol.errors import InvalidValue
from orbit.protocol.http.celery import CeleryCall, CeleryFailure
from orbit.protocol.http.tasks import TaskState, Uncommitted

PAYLOAD_VERSION: Final = "celery"
ID_LABEL: Final = "id"
ID_LENGTH: Final = 128
ANNOUNCEMENTS: Final = frozenset({"celery.announce", "celery.announce-large"})
"""These handlers tell Celery how a task has ended. Their tasks have its id, but are no runs of it."""
CONTINUED: Final = {"CELERY_RETRY": "RETRIED", "CELERY_REQUEUED": "REQUEUED", "CELERY_RATE_LIMITED": "RATE_LIMITED"}
"""The error codes after which the same id runs again, each with the word for people."""

_CANCELLED: Final = CONTINUED | {"CELERY_IGNORED": "IGNORED", "REVOKED": "REVOKED"}
_UNCOMMITTED: Final[dict[object, str]] = {Uncommitted.PENDING: "NOT_COMMITTED", Uncommitted.DISCARDED: "BODY_FAILED"}
_MESSAGE_IN_RESULT: Final = re.compile(rf'"{re.escape(marker.KEY)}":\s*"[0-9a-f]{{32}} {PAYLOAD_VERSION}')
_END_MARK: Final = re.compile(rf"{re.escape(marker.BEFORE_ID)}[0-9a-f]{{32}}{marker.END_AFTER_ID}")
_OF_END: Final = frozenset({marker.KEY, "end", "continued", "continued_as"})
_UUID: Final = re.compile(r"[0-9A-Fa-f]{8}(-?[0-9A-Fa-f]{4}){3}-?[0-9A-Fa-f]{12}")
_HASHED_NAME: Final = re.compile(r"(.+-)?[0-9a-f]{8}")
_REVEALED: Final = re.compile(r"(Can't retry [^\n]{1,500}?\]) args:[(\[].*", re.DOTALL)
"""Celery writes the real arguments into its MaxRetriesExceededError. They can have several lines."""
_TEXT_MOST: Final = 2000
_TRACEBACK_MOST: Final = 16_000


def parse_celery_id(text: str) -> str:
    """Return the part of an id that its label has. An application can choose any text. Raises InvalidValue."""
    if not text or re.search(r"[\ud800-\udfff]", text):
        raise InvalidValue("id", "must be Orbit's or Celery's id of a task")
    return text[:ID_LENGTH]


def spellings_of(typed: str) -> list[str]:
    """Return the ids that a person can mean by this text, in the order in which to search them.

    Celery writes its UUIDs in lower case and with hyphens. Other programs show them in capitals or without hyphens, as
    a UUID column of Django does. But an application's own id can have any of these forms, so the exact text is first.
    """
    if not _UUID.fullmatch(typed):
        return [typed]
    return list(dict.fromkeys([typed, typed.lower(), str(UUID(typed)), UUID(typed).hex]))


def status_of(state: str, error_code: object = None, uncommitted: object = None) -> str:
    """Return a task's state as people mean it: a retry is no cancellation, and only a commit is a body's success.

    A success has no error code, but it can have that of `continuation_in`.
    """
    if state == TaskState.CANCELLED or (state == TaskState.SUCCEEDED and error_code in _CANCELLED):
        return _CANCELLED.get(str(error_code), state)
    return _UNCOMMITTED.get(uncommitted, state)


def is_continued(state: str, error_code: object) -> bool:
    """Whether a task has ended by sending another one with its id."""
    return state in {TaskState.CANCELLED, TaskState.SUCCEEDED} and error_code in CONTINUED


def has_end(result: str) -> bool:
    """Whether a result has its task's end: Celery's states, and the messages of the steps that follow."""
    return _END_MARK.match(result) is not None


def continuation_in(result: str) -> str | None:
    """Return the error code that a success stands for if its task has neither succeeded nor failed.

    After an attempt with an unknown effect, a worker can only report Celery's retry as a success. Some stored results
    do not name the code, and with our result backend, `replace` has that of `Ignore`. Then the end's steps decide.
    """
    if (
        not has_end(result)
        or '"continued":true' not in result
        or (members := _parse(result)).get("continued") is not True
    ):
        return None
    if (code := str(members.get("continued_as"))) in CONTINUED:
        return code
    return "CELERY_RETRY" if _object(members.get("end")).get("steps") else "CELERY_IGNORED"


def without_end(result: str) -> str | None:
    """Return the value or the details of the failure in a result that `has_end`, or None if it has neither."""
    try:
        members = msgspec.json.decode(result, type=dict[str, msgspec.Raw])
    except (msgspec.MsgspecError, RecursionError):
        return None
    if ENCRYPTED in members:
        return f'"{ENCRYPTED}"'
    own = {name: value for name, value in members.items() if name not in _OF_END}
    return msgspec.json.encode(own.get("value", own)).decode() if own else None


def has_message(text: str) -> bool:
    """Whether a result, or an event with its result, holds a message: one that was handed back, or those of an end."""
    return _MESSAGE_IN_RESULT.search(text) is not None


def is_hashed(handler: str) -> bool:
    """Whether a handler can stand for a name with characters that Orbit does not allow."""
    return _HASHED_NAME.fullmatch(handler) is not None


def hides_name(handler: str) -> bool:
    """Whether only the payload has the name of a task with this handler."""
    return handler in CARRIERS or is_hashed(handler)


def call_in(payload: str) -> CeleryCall:
    """Describe the message in a payload. For a retry, see `with_arguments_of`."""
    message = _parse(payload)
    headers = _object(message.get("headers"))
    retries = headers.get("retries")
    call = CeleryCall(
        name=_text(headers.get("task")),
        queue_name=_text(message.get("queue")),
        retries=retries if isinstance(retries, int) else 0,
    )
    # Celery does not pass a sender's `argsrepr` on to a retry, and its own tasks have whole calls as their arguments.
    if retries or call.name.startswith("celery."):
        return call
    return replace(call, argsrepr=_text(headers.get("argsrepr")), kwargsrepr=_text(headers.get("kwargsrepr")))


def with_arguments_of(first: CeleryCall, retry: CeleryCall) -> CeleryCall:
    """Give a retry the arguments of the first call, unless another task has replaced that one."""
    if first.name != retry.name:
        return retry
    return replace(retry, argsrepr=first.argsrepr, kwargsrepr=first.kwargsrepr)


def failure_in_result(task_id: str, result: str) -> CeleryFailure | None:
    """Read the result of an attempt that has not succeeded."""
    details = _parse(result)
    message = ENCRYPTED if ENCRYPTED in details else details.get("message")
    return _failure(task_id, details.get("exception"), message, details.get("traceback"))


def failure_in_announcement(task_id: str, payload: str) -> CeleryFailure | None:
    """Read the exception with which an `exactly_once` body has failed for good."""
    error = _parse(_object(_parse(payload).get("end")).get("error"))
    exception = _object(error.get("exception"))
    arguments = exception.get("exc_message")
    message = ", ".join(map(str, arguments)) if isinstance(arguments, list) else arguments
    return _failure(task_id, exception.get("exc_type"), message, error.get("traceback"))


def _failure(task_id: str, exception: object, message: object, traceback: object) -> CeleryFailure | None:
    if not (name := _text(exception)):
        return None
    message = _REVEALED.sub(r"\1", _encodable(message))
    last_frames = _REVEALED.sub(r"\1", _encodable(traceback))[-_TRACEBACK_MOST:]
    return CeleryFailure(task_id=task_id, exception=name, message=_text(message), traceback=last_frames)


def _parse(text: object) -> dict[str, Any]:
    try:
        return _object(json.loads(text)) if isinstance(text, str) else {}
    except (ValueError, RecursionError):
        return {}


def _object(value: object) -> dict[str, Any]:
    return value if isinstance(value, dict) else {}


def _text(value: object) -> str:
    text = _encodable(value)
    return text if len(text) <= _TEXT_MOST else f"{text[:_TEXT_MOST]}…"


def _encodable(value: object) -> str:
    return value.encode(errors="backslashreplace").decode() if isinstance(value, str) else ""

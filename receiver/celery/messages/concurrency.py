"""The option `concurrency_key` of a call or a task, as Orbit's concurrency key. No I/O.

The option of a call is a property of its message. That of a task is evaluated for each message, because a step only
gets its arguments when it is sent, and a retry can change them.
"""

from __future__ import annotations

import hashlib
import inspect
import re
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final
from uuid import UUID

from orbit.runtime.exceptions import class_name
from orbit.sdk.errors import InvalidRequest
from receiver.celery.messages import steps
from receiver.celery.messages.encrypted import entry_name_of

if TYPE_CHECKING:
    from receiver.celery.messages.envelope import Message

OPTION: Final = "concurrency_key"
NOT_EXACTLY_ONCE: Final = f"a {OPTION} does not hold with exactly_once"

_VALID_IN_ORBIT: Final = re.compile(rb"[!-~]{1,128}")
_READABLE_BYTES: Final = 63
"""With a separator and a digest, this makes the longest key that Orbit takes."""


def with_inherited(celery: Any, message: Message) -> Message:
    """Give a new message the option of the call that it retries, or of its schedule's entry."""
    if message["properties"].get(OPTION) is not None:
        return message
    key = _of_retried_call(message["headers"])
    if key is None:
        key = _of_entry(celery, message)
    return message if key is None else message | {"properties": message["properties"] | {OPTION: key}}


def _of_retried_call(headers: Mapping[str, Any]) -> object:
    """Celery only passes on the options that it knows."""
    running = steps.RUNNING.get()
    if running is None or any(headers[name] != running.request[name] for name in ("id", "task")):
        return None
    return running.request.get("properties", {}).get(OPTION)


def _of_entry(celery: Any, message: Message) -> object:
    """django-celery-beat has no column for the option. An entry that only exists in its table uses a header."""
    headers, name = message["headers"], entry_name_of(message)
    if name is None or headers.get("parent_id"):  # a task can copy its headers to the tasks that it sends
        return None
    entry = (celery.conf.beat_schedule or {}).get(name)
    options = entry.get("options") if isinstance(entry, Mapping) else None
    return headers.get(OPTION, (options or {}).get(OPTION))


def option_of(task: Any) -> object:
    """Return a task's option, or None. A method or a property of this name belongs to the application."""
    if task is None:
        return None
    value = vars(task).get(OPTION, inspect.getattr_static(task.__class__, OPTION, None))  # the task can be a proxy
    if value is None or isinstance(value, str):
        return value
    if isinstance(value, staticmethod):
        return value.__func__
    # Celery's decorator makes a class of its options, in which a function looks like a method.
    of_class = vars(task.__class__)
    is_option = OPTION in vars(task) or (OPTION in of_class and "__wrapped__" in of_class)
    return value if is_option and callable(value) else None


def of_task(task: Any, args: Sequence[object], kwargs: Mapping[str, object]) -> str | None:
    """Return the key that a task's own option gives to these arguments. Raises InvalidRequest."""
    value = option_of(task)
    if callable(value):
        try:
            value = _call(value, task, args, kwargs)
        except Exception as error:
            # The error's own text can contain an argument.
            raise InvalidRequest(f"task {task.name}: its {OPTION} function raised {class_name(error)}") from error
    return None if value is None else for_orbit(task.name, value)


def _call(function: Callable[..., object], task: Any, args: Sequence[object], kwargs: Mapping[str, object]) -> object:
    """Pass the arguments that a function names, so that the key does not depend on how a caller has passed them."""
    run = inspect.getattr_static(task.__class__, "run").__get__(task)  # `autoretry_for` wraps that of the instance
    bound = inspect.signature(run).bind_partial(*args, **kwargs)
    bound.apply_defaults()
    parameters = inspect.signature(function).parameters
    if next(iter(parameters), None) == "self":
        function = partial(function, task)
    kinds = {parameter.kind for parameter in parameters.values()}
    if kinds & {inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.POSITIONAL_ONLY}:
        return function(*bound.args, **bound.kwargs)
    named = bound.arguments | bound.kwargs
    takes_all = inspect.Parameter.VAR_KEYWORD in kinds
    return function(**{name: value for name, value in named.items() if takes_all or name in parameters})


def of_map(celery: Any, kwargs: Mapping[str, Any], *, unpacks: bool) -> str | None:
    """Return the key of a map with these arguments. It is one task, so it can hold only one. Raises InvalidRequest."""
    signature = kwargs.get("task", {})
    name = signature.get("task")
    if (of_call := signature.get("options", {}).get(OPTION)) is not None:
        return for_orbit(name, of_call)
    if option_of(task := celery.tasks.get(name)) is None:
        return None
    keys = {of_task(task, item if unpacks else (item,), {}) for item in kwargs["it"]} - {None}
    if len(keys) > 1:
        raise InvalidRequest(f"task {name}: the items of a map or a chunk differ in their {OPTION}; use a group")
    return next(iter(keys), None)


def for_orbit(name: str, key: object) -> str:
    """Return a key of the named task in Orbit's format. Waiting tasks have it, so it may never change.

    Raises InvalidRequest for other types, whose texts can differ between equal values.
    """
    if isinstance(key, bool) or not isinstance(key, str | int | UUID):
        raise InvalidRequest(f"task {name}: a {OPTION} must be a string, an int or a UUID, not {type(key).__name__}")
    text = (key if isinstance(key, str) else str(key)).encode(errors="surrogatepass")
    if _VALID_IN_ORBIT.fullmatch(text):
        return text.decode()
    readable = re.sub(rb"[^!-~]+", b"_", text[:_READABLE_BYTES]).decode()
    return f"{readable}#{hashlib.sha256(text).hexdigest()}"

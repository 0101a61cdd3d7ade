"""Turn the option `concurrency_key` of a Celery task or call into a concurrency key of Orbit.

On a call, the option is a property of the message. On a task, it is a string or a *key function* of the task's
arguments. That is evaluated for each message, because a step of a canvas only gets its arguments when it is sent, and a
retry can change them.

An option that gives no key is refused, because the task would run without the protection that it asks for. An
application that has an option of its own with this name must rename it.
"""

from __future__ import annotations

import hashlib
import inspect
import re
from collections.abc import Callable, Mapping, Sequence
from functools import lru_cache, partial
from logging import getLogger
from typing import TYPE_CHECKING, Any, Final, TypeGuard
from uuid import UUID

from orbit.runtime.exceptions import class_name
from orbit.sdk.errors import InvalidRequest
from receiver.celery.messages import steps
from receiver.celery.messages.encrypted import schedule_entry_name
from receiver.core.setup.misspelt import IgnoredSetting

if TYPE_CHECKING:
    from receiver.celery.messages.envelope import Message

OPTION: Final = "concurrency_key"

_VALID_IN_ORBIT: Final = re.compile(rb"[!-~]{1,128}")
_READABLE_PREFIX_BYTES: Final = 63
"""How much of an invalid key is kept. With a separator and a digest, this makes the longest key that Orbit takes."""
_REFUSED: Final = "refused_key"
"""The property of a message whose option is no key. Only a step is stored with it, and its worker then fails it."""
_DOES_NOT_FIT: Final = object()
_POSITIONAL_KINDS: Final = frozenset({inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.POSITIONAL_ONLY})

# This is a logger of the standard library, because a process that sends tasks has the application's logging, not ours.
_standard_log: Final = getLogger("receiver.celery")


def with_inherited_option(celery: Any, message: Message) -> Message:
    """Give a new message the option of the call that it retries, or of its schedule's entry."""
    properties = message["properties"]
    if (key := properties.get(OPTION)) is None:
        key = _option_of_retried_call(message["headers"])
    if key is None:
        key = _option_of_schedule_entry(celery, message)
    if key is None:
        return message
    return message | {"properties": properties | {OPTION: key} | ({} if _is_valid_key(key) else {_REFUSED: True})}


def without_ignored_option(message: Message) -> Message:
    """Drop a stored call's option if it is no key, and a release up to 0.13.0 has queued the call nevertheless."""
    properties = message["properties"]
    if properties.get(OPTION) is None or _is_valid_key(properties[OPTION]) or _REFUSED in properties:
        return message
    return message | {"properties": {name: value for name, value in properties.items() if name != OPTION}}


def _option_of_retried_call(headers: Mapping[str, Any]) -> object:
    """Return the option of the running task's call if the message is its retry. Celery's `retry` drops it."""
    tracker = steps.CURRENT_TRACKER.get()
    if tracker is None or any(headers[name] != tracker.request[name] for name in ("id", "task")):
        return None
    return tracker.request.get("properties", {}).get(OPTION)


def _option_of_schedule_entry(celery: Any, message: Message) -> object:
    """Return the option of the periodic task's entry for which django-celery-beat sends this message.

    Its table has no column for the option, so this reads `beat_schedule`. An entry that only exists in the table gives
    the option as a header.
    """
    headers, name = message["headers"], schedule_entry_name(message)
    if name is None or headers.get("parent_id"):  # a task can copy its headers to the tasks that it sends
        return None
    entry = (celery.conf.beat_schedule or {}).get(name)
    options = entry.get("options") if isinstance(entry, Mapping) else None
    return headers.get(OPTION, (options or {}).get(OPTION))


def has_option(task: Any) -> bool:
    return _declared_option(task) is not None


def check_option(task: Any) -> IgnoredSetting | None:
    """Return what is wrong with a task's option, as far as that can be known without a call."""
    if (value := _declared_option(task)) is None:
        return None
    if problem := _find_problem(task, value):
        return problem
    if isinstance(value, str) and value in _python_signature_of(task).parameters:
        return IgnoredSetting(
            f"task {task.name}: its {OPTION} is one key for all calls, and not the parameter {value}",
            f"for a key from that parameter, write {OPTION}=lambda {value}: {value}",
        )
    return None


def _declared_option(task: Any) -> object:
    """Return the value or function that a task declares as its option, or None.

    A method or a property of this name belongs to the application, and is not an option.
    """
    if task is None:
        return None
    value = vars(task).get(OPTION, inspect.getattr_static(task.__class__, OPTION, None))  # the task can be a proxy
    if isinstance(value, staticmethod):
        return value.__func__
    if not (callable(value) or hasattr(value, "__get__")):
        return value
    # `@app.task(concurrency_key=function)` makes a class with the options as its attributes, so the function looks like
    # a method. Only such a generated class has `__wrapped__`, which tells it from one that the application wrote.
    class_attributes = vars(task.__class__)
    is_option = OPTION in vars(task) or (OPTION in class_attributes and "__wrapped__" in class_attributes)
    return value if is_option and callable(value) else None


def _find_problem(task: Any, value: object) -> IgnoredSetting | None:
    if callable(value):
        return None if _can_be_called(value, task) else _wrong_parameters(task.name)
    return None if _is_valid_key(value) else _wrong_type(task.name)


def _can_be_called(function: Callable[..., object], task: Any) -> bool:
    try:
        signature = inspect.signature(_bind_self(function, task))
    except (TypeError, ValueError):  # a compiled function may have no signature
        return False
    signature_of_task = _python_signature_of(task)
    is_decorated = hasattr(function, "__wrapped__")  # a decorator can add arguments
    # In these cases, the names of the parameters cannot show a mismatch, so only a real call can.
    if is_decorated or _takes_positional_arguments(signature) or _takes_var_keywords(signature_of_task):
        return True
    shared_names = signature_of_task.parameters.keys() & signature.parameters.keys()
    return _can_bind(signature, (), dict.fromkeys(shared_names))


def _can_bind(signature: inspect.Signature, args: Sequence[object], kwargs: Mapping[str, object]) -> bool:
    try:
        signature.bind(*args, **kwargs)
    except TypeError:
        return False
    return True


def _python_signature_of(task: Any) -> inspect.Signature:
    # Take `run` from the class, because Celery's `autoretry_for` replaces the instance's `run` with a wrapper.
    run = inspect.getattr_static(task.__class__, "run")
    try:
        return inspect.signature(run.__get__(task))
    except (AttributeError, TypeError, ValueError):  # it is no function of Python, so its parameters are unknown
        return inspect.signature(lambda *args, **kwargs: None)


def _bind_self(function: Callable[..., object], task: Any) -> Callable[..., object]:
    first_parameter = next(iter(inspect.signature(function).parameters), None)
    return partial(function, task) if first_parameter == "self" else function


def _takes_positional_arguments(signature: inspect.Signature) -> bool:
    return any(parameter.kind in _POSITIONAL_KINDS for parameter in signature.parameters.values())


def _takes_var_keywords(signature: inspect.Signature) -> bool:
    return any(parameter.kind is parameter.VAR_KEYWORD for parameter in signature.parameters.values())


def key_from_call_option(task_name: str, value: object) -> str | None:
    """Raises InvalidRequest."""
    return _to_orbit_key(task_name, value)


def key_from_task_option(task: Any, args: Sequence[object], kwargs: Mapping[str, object]) -> str | None:
    """Return the key that a task's own option gives to these arguments. Raises InvalidRequest."""
    if problem := check_option(task):
        if problem.is_refused:
            raise _refusal(problem)
        _warn_once(problem)
    value = _declared_option(task)
    if callable(value):
        try:
            value = _call_key_function(_bind_self(value, task), task, args, kwargs)
        except Exception as error:
            # The error's own text can contain an argument.
            raise InvalidRequest(f"task {task.name}: its {OPTION} function raised {class_name(error)}") from error
        if value is _DOES_NOT_FIT:
            raise _refusal(_wrong_parameters(task.name))
    return _to_orbit_key(task.name, value)


def _call_key_function(
    function: Callable[..., object], task: Any, args: Sequence[object], kwargs: Mapping[str, object]
) -> object:
    """Call a key function with those of the task's arguments that it names. Return `_DOES_NOT_FIT` if it lacks one.

    They are matched by name, so that the key does not depend on how a caller has passed them.
    """
    bound = _python_signature_of(task).bind_partial(*args, **kwargs)
    bound.apply_defaults()
    signature = inspect.signature(function)
    if _takes_positional_arguments(signature):
        args, kwargs = bound.args, bound.kwargs
    else:
        takes_all = _takes_var_keywords(signature)
        named = bound.arguments | bound.kwargs
        args = ()
        kwargs = {name: value for name, value in named.items() if takes_all or name in signature.parameters}
    try:
        return function(*args, **kwargs)
    except TypeError:
        if _can_bind(signature, args, kwargs):  # the arguments fit, so the error is from the function's own code
            raise
    return _DOES_NOT_FIT


def key_for_map(celery: Any, kwargs: Mapping[str, Any], *, is_starmap: bool) -> str | None:
    """Return the key for a call of `celery.map` or `celery.starmap` with these keyword arguments.

    A map runs all its items in one task, which can hold only one key. Raises InvalidRequest if they need several.
    """
    signature = kwargs.get("task", {})
    name = signature.get("task")
    if (key := key_from_call_option(name, signature.get("options", {}).get(OPTION))) is not None:
        return key
    if not has_option(task := celery.tasks.get(name)):
        return None
    keys = {key_from_task_option(task, item if is_starmap else (item,), {}) for item in kwargs["it"]} - {None}
    if len(keys) > 1:
        raise InvalidRequest(f"task {name}: the items of a map or a chunk differ in their {OPTION}; use a group")
    return next(iter(keys), None)


def _is_valid_key(value: object) -> TypeGuard[str | int | UUID]:
    """Whether a value can be a key. The texts of other types can differ between equal values."""
    return isinstance(value, str | int | UUID) and not isinstance(value, bool)


def _to_orbit_key(task_name: str, key: object) -> str | None:
    """Return a key in Orbit's format. One that is too long or not printable ASCII becomes a prefix and a hash.

    Tasks that are already queued have keys in this format, so it may never change.
    """
    if key is None:
        return None
    if not _is_valid_key(key):
        raise _refusal(_wrong_type(task_name))
    text = _text_of(key).encode(errors="surrogatepass")
    if _VALID_IN_ORBIT.fullmatch(text):
        return text.decode()
    readable = re.sub(rb"[^!-~]+", b"_", text[:_READABLE_PREFIX_BYTES]).decode()
    return f"{readable}#{hashlib.sha256(text).hexdigest()}"


def _text_of(key: str | int | UUID) -> str:
    """Return a key as a text, as its base class would.

    A subclass, such as an enum, can have its own `str`. A retry would then have another key, as JSON drops the class.
    """
    if isinstance(key, str):
        return key
    return int.__repr__(key) if isinstance(key, int) else UUID.__str__(key)


def _wrong_parameters(task_name: str) -> IgnoredSetting:
    reason = f"task {task_name}: its {OPTION} function needs other arguments than the task gets"
    return IgnoredSetting(reason, "let it take the task's parameters by name, or rename the option", is_refused=True)


def _wrong_type(task_name: str) -> IgnoredSetting:
    reason = f"task {task_name}: its {OPTION} is not a string, an int or a UUID"
    return IgnoredSetting(reason, 'give one of these, such as f"{kind}-{id}", or rename the option', is_refused=True)


def _refusal(problem: IgnoredSetting) -> InvalidRequest:
    return InvalidRequest(f"{problem.reason}; {problem.todo}")


@lru_cache(maxsize=1000)
def _warn_once(warning: IgnoredSetting) -> None:
    _standard_log.warning("%s; %s", warning.reason, warning.todo)

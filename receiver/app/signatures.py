"""Use a task's type annotations to decode its payload and its result, and to notice values that JSON would change.

Payloads and results travel as JSON, and are decoded into the annotated types. So a value can *arrive changed*, for
example if its type has no annotation. That causes a warning. But a value that would be falsified is refused; see
`orbit.sdk.usercode.changes`. A payload lists the unset fields of its models; see `orbit.protocol.json.unset`.

A *reader* is a decoder for one of the types that a result is read as.
"""

from __future__ import annotations

import dataclasses
import inspect
import logging
import re
import typing
import warnings
from contextlib import suppress
from decimal import Decimal
from functools import cache, partial, wraps
from typing import TYPE_CHECKING, Any, Final

import msgspec

from orbit.protocol.http.tasks import LABELS_MAX
from orbit.protocol.json.decoding import Decoder, path_of, unreadable
from orbit.protocol.json.hints import classes_in, is_model, keys_read
from orbit.protocol.json.unset import with_unset
from orbit.protocol.result import RESULT_BYTES_MAX
from orbit.sdk.errors import InvalidConfiguration, InvalidRequest
from orbit.sdk.runner.handlers import EXPLICIT_NONE, register
from orbit.sdk.submission import check_size
from orbit.sdk.usercode.changes import Change, first_change
from orbit.sdk.usercode.definitions import awaited, hint_of, unwritable, warn
from orbit.sdk.usercode.exceptions import logs_details
from orbit.sdk.usercode.functions import called, is_awaitable, was_awaited
from orbit.sdk.usercode.results import Unfit, payload_of, size_of
from receiver.core.handler.sql.guard import Advice

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable

    from orbit.protocol.events.event import Event
    from orbit.sdk.runner.handlers import RegisteredHandler
    from receiver.outbox.request import Options

_LOOKS_LIKE_CONTEXT: Final = re.compile(r"^_|^c$|context|ctx", re.IGNORECASE)

# The logger of all other failures of tasks, so that the same filters and alerts apply.
_standard_log: Final = logging.getLogger("orbit.sdk.runner.call")


class FalseResult:
    """Replaces a result that would be falsified. It has no JSON, so the worker reports INVALID_RESULT."""


def make_handler(function: Callable[..., Any], name: str, version: str, payload_version: str) -> RegisteredHandler:
    """Return a task's function in the form that a worker calls. Raises InvalidConfiguration.

    What may be a mistake, but can also work, causes a RuntimeWarning.
    """
    handler = register(_accepting_payload(function), name, version, payload_version)
    if handler.takes_context:
        second_parameter = list(inspect.signature(function).parameters.values())[1]
        if _get_type_hint(function, second_parameter.name, Any) is Any and not _LOOKS_LIKE_CONTEXT.search(
            second_parameter.name
        ):
            warn(
                f"task {name}: {second_parameter.name} gets the task's context, because a task has only one payload;"
                f" put {second_parameter.name} into the payload, or annotate it as TaskContext"
            )
    with suppress(InvalidConfiguration, TypeError):  # the annotation is only needed once something reads the result
        return_type = result_type(function)
        # Do not warn twice: `register` has already warned if the type cannot be written (`unwritable`). But if it got
        # the wrapper, it has not seen the function's return type at all.
        if handler.function is not function or not unwritable(return_type):
            _check_result_type(f"task {name}", return_type)
    # A missing payload and None both travel as JSON's null. For `def send(limit: int | None = 10)`, `register` drops
    # the default, so that null means None: a caller of OrbitClient cannot leave the payload out. But a task of an App
    # can be submitted without one. So put the default back, and let `label_explicit_none` mark a real None.
    default = next(iter(inspect.signature(handler.function).parameters.values())).default
    return dataclasses.replace(handler, default=default, ignores_payload=handler.function is not function)


def label_explicit_none(handler: RegisteredHandler, options: Options) -> Options:
    """Label a submission whose payload is an explicit None, so that the function gets None and not its default.

    Raises InvalidRequest if there is no room for the label.
    """
    if handler.default is None or handler.default is inspect.Parameter.empty:
        return options
    try:
        handler.payload.decode(b"null")
    except msgspec.ValidationError:
        return options  # the type has no None, so only the default can be meant
    labels = {**(options.get("labels") or {}), EXPLICIT_NONE: "true"}
    if len(labels) > LABELS_MAX:
        raise InvalidRequest(
            f"payload of {handler.capability.handler}: None would arrive as the parameter's default, because it needs a"
            f" label, and the task has {LABELS_MAX} already; remove one"
        )
    return options | {"labels": labels}


def check_payload(name: str, handler: RegisteredHandler, payload: object) -> object:
    """Return the payload to send, and warn if it would arrive changed.

    Raises InvalidRequest if the worker would refuse the payload or get a false one.
    """
    check_size(payload)
    try:
        arrived = handler.read(text := payload_of(payload))  # as the worker would
    except msgspec.ValidationError as error:
        raise InvalidRequest(f"payload of {name}: {error}") from None
    except Unfit:
        return payload  # it has no JSON; building its outbox row raises an error that names the part
    if payload is None:
        return None
    if handler.ignores_payload:
        if arrived:
            raise InvalidRequest(f"payload of {name}: the function has no parameter for it; add one, or give none")
        return payload
    # A warning goes to the log, and a dict's keys can be user data. So it only names them if the operator has allowed
    # details in the log.
    compare = partial(first_change, payload, hint=handler.payload.kind, name_keys=logs_details(), is_payload=True)
    change = compare(arrived)
    if change and not change.remedy and (listed := with_unset(text, payload, arrived)):
        with suppress(msgspec.ValidationError):
            change, payload = compare(handler.read(listed)), msgspec.Raw(listed)
    if change and change.remedy:
        raise InvalidRequest(f"payload of {name} would arrive changed: {change.text}; {change.remedy}")
    if change:
        warn(f"payload of {name} would arrive changed: {change.text}")
    return payload


def with_decoded_result(function: Callable[..., Any], task_function: Callable[..., Any]) -> Callable[..., Any]:
    """Adapt an `on_success(tx, event, result)` to the Router, by decoding the event's result for it."""
    if (name := _result_parameter(function)) is None:
        return function
    if (result_annotation := _get_type_hint(function, name, inspect.Parameter.empty)) is inspect.Parameter.empty:
        result_annotation = result_type(task_function)
    elif reason := unreadable(result_annotation):
        warn(f"on_success: the type of {name} cannot be read from JSON ({reason})")
    decode = _make_decoder(result_annotation)

    @wraps(function)
    def routed(transaction: object, event: Event) -> object:
        try:
            result = decode(event.result)
        except msgspec.ValidationError as error:
            hint = (
                f"the task's result does not fit its type at {path_of(error) or '$'}: give on_success a type that fits"
            )
            error.add_note(Advice(hint))  # the receiver reports this note as the reason of the failure
            raise
        return function(transaction, event, result)

    return routed


def result_decoder(task_function: Callable[..., Any]) -> Callable[[str | None], Any]:
    """Return a function that turns a stored result's JSON, or None, into the type that the task returns.

    Raises InvalidConfiguration. The function raises msgspec.ValidationError, a ValueError, if the result does not fit.
    """
    return _make_decoder(result_type(task_function))


def result_readers(task_function: Callable[..., Any], on_success: Callable[..., Any] | None) -> list[Decoder]:
    """Return a decoder for each type that the task's result is read as: that of `on_success`, and the returned one.

    Without either, the result is read as plain JSON. Raises TypeError for a type that cannot be read.
    """
    annotations = []
    if on_success and (name := _result_parameter(on_success)):
        annotations.append(_get_type_hint(on_success, name, inspect.Parameter.empty))
    # The task's return type may be imported only for type checkers, and is then skipped. That is allowed if the result
    # is read by the annotation of `on_success`.
    with suppress(InvalidConfiguration):
        annotations.append(awaited(_get_type_hint(task_function, "return", inspect.Parameter.empty)))
    declared: list[Any] = []  # not a set, because an annotation need not be hashable
    for annotation in annotations:
        if annotation is not inspect.Parameter.empty and annotation not in declared:
            declared.append(annotation)
    # These decoders only serve `check_result`. The real one (`_make_decoder`) has `exact=True`, and reads 1.5 as a
    # Decimal unless the type asks for a float. That does not count as a change, and is slow to compare, so `exact` is
    # only on here if the type names Decimal. Then it matters: a Pydantic field `float | Decimal` gets a Decimal with
    # `exact`, and a float without it.
    return [
        Decoder(annotation, exact=Decimal in classes_in(annotation, inside_models=True))
        for annotation in declared or [Any]
    ]


def with_result_check(handler: RegisteredHandler, readers: Callable[[], Iterable[Decoder]]) -> RegisteredHandler:
    """Wrap a handler so that `check_result` sees its return value. Only the worker has that value before encoding."""

    def checked(value: object) -> object:
        # A decorator can hide that a function is async, so look at what it has returned, as Orbit's worker does. A
        # coroutine that has already been started (`was_awaited`) cannot be awaited here, and is passed on unchecked.
        if not is_awaitable(value):
            return check_result(handler.capability.handler, value, readers)
        if not was_awaited(value):
            return finish(value)
        return value

    async def finish(pending: Awaitable[object]) -> object:
        return checked(await pending)

    return dataclasses.replace(handler, function=lambda *arguments: checked(handler.function(*arguments)))


def check_result(name: str, value: object, readers: Callable[[], Iterable[Decoder]]) -> object:
    """Return the value, or a `FalseResult` if a reader would get a false one. Warn of any other change.

    The task's work is done, so this raises no Exception, which `retry_on` could take for a certain failure.
    """
    changes = _find_result_changes(value, readers)
    if falsifying := next((change for change in changes if change.remedy), None):
        _standard_log.error("result of %s would arrive changed: %s; %s", name, falsifying.text, falsifying.remedy)
        return FalseResult()
    try:
        if changes:
            warn(f"result of {name} would arrive changed: {changes[0].text}")
    except RuntimeWarning as warning:  # the application's warning filter has turned the warning into an error
        warnings.showwarning(warning, RuntimeWarning, __file__, 0)
    return value


def _find_result_changes(value: object, readers: Callable[[], Iterable[Decoder]]) -> list[Change]:
    # Errors are not reported here. Orbit's runner reports a value that is too large or has no JSON, and a value that
    # does not fit its type fails when the result is read.
    changes: list[Change | None] = []
    if value is not None and size_of(value) <= RESULT_BYTES_MAX:
        with suppress(Exception):
            text = payload_of(value)
            for reader in readers():
                arrived = reader.decode(text)
                changes.append(first_change(value, arrived, reader.kind, name_keys=logs_details()))
    return [change for change in changes if change]


def _result_parameter(function: Callable[..., Any]) -> str | None:
    parameters = [
        parameter
        for parameter in inspect.signature(function).parameters.values()
        if parameter.kind < parameter.VAR_POSITIONAL
    ]
    return parameters[2].name if len(parameters) == 3 else None


def _make_decoder(annotation: object) -> Callable[[str | None], Any]:
    """Decode as `Event.result_as` does. The type is prepared once, at the first result, because that can fail."""
    prepared = cache(lambda: Decoder(annotation, exact=True))
    return lambda text: prepared().decode(text or "null")


def result_type(task_function: Callable[..., Any]) -> Any:
    """Return the type that a function returns, or Any. Raises InvalidConfiguration if it cannot be resolved.

    An annotation such as `Awaitable[int]` gives `int`, because a worker awaits the value.
    """
    return awaited(_get_type_hint(task_function, "return", Any))


def _check_result_type(owner: str, annotation: Any) -> None:
    if reason := unwritable(annotation) or unreadable(annotation) or _find_lost_field(annotation):
        warn(f"{owner}: a result of this type cannot be stored as JSON and read again ({reason})")


def _find_lost_field(annotation: Any) -> str | None:
    """Describe a required field of a Pydantic model that would be missing from the model's own JSON, or return None."""
    models: list[Any] = [cls for cls in classes_in(annotation, inside_models=True) if is_model(cls)]
    for model in models:
        for name, field in model.model_fields.items():
            # `keys_read` is empty if the model only reads the field from a nested path, not from a plain key.
            if field.is_required() and (field.exclude or not keys_read(model, name)):
                return f"{model.__name__} needs {name}, but does not write it where it reads it"
    return None


def _accepting_payload(function: Any) -> Callable[..., Any]:
    """Wrap a function without parameters so that it accepts the payload, which a worker always passes."""
    if not callable(function) or inspect.signature(function).parameters:
        return typing.cast("Callable[..., Any]", function)

    def call(_payload: dict[str, Any] | None) -> object:
        return function()

    async def call_async(_payload: dict[str, Any] | None) -> object:
        return await function()

    return call_async if inspect.iscoroutinefunction(called(function)) else call


def _get_type_hint(function: Callable[..., Any], name: str, default: object) -> object:
    inner = inspect.unwrap(called(function))
    try:
        return hint_of(inner, name, default)
    except NameError as error:
        raise InvalidConfiguration(
            f"{inner.__qualname__}: the annotation {error.name} cannot be found; define it above, at the top level"
        ) from None

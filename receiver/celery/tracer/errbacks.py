"""Send an errback as a task of its own if it has `exactly_once`, `once` or a concurrency key.

If an errback has the form `(request, exc, traceback)`, Celery calls it *inline*: as a plain function in the failed
task's process, and again in every attempt. `exactly_once`, `once` and concurrency keys cannot work there, because each
needs a task of its own.

So the errback's three arguments are serialized into a message, and `restore_arguments` rebuilds them just before it
runs. Such messages can still be in the queue after an upgrade, so their format may only be extended.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from copy import copy
from functools import partial
from typing import Any, Final

from celery import Signature
from celery.app.task import Context
from kombu.exceptions import EncodeError
from kombu.utils import json

from orbit.sdk.errors import InvalidRequest
from receiver.app.exactly_once import takes_tx, without_tx
from receiver.celery import failures
from receiver.celery.apps import celery_apps
from receiver.celery.messages import concurrency, values
from receiver.celery.messages.conversion import is_wrapped_in_once
from receiver.celery.tracer.task_proxy import TaskProxy

_EXCEPTION_HEADER: Final = "errback_exception"
"""The message header that has the exception. The arguments only have the exception's text in its place."""
_ARGUMENT_FIELDS: Final = ("args", "kwargs")
_CANVAS_FIELDS: Final = ("chain", "chord", "callbacks", "errbacks", "options")
"""These fields of a request are left out, because they have further tasks, with arguments of any size."""


def intercept_inline_errbacks(backend: Any) -> None:
    """Make an instance of any result backend send such errbacks. Celery has no public hook for that."""
    if "_call_task_errbacks" not in vars(backend):
        backend._call_task_errbacks = partial(_call_errbacks, backend.app, backend._call_task_errbacks)  # noqa: SLF001


def _call_errbacks(
    celery: Any, original: Callable[..., None], request: Any, error: Exception, traceback: str | None
) -> None:
    """Replace a backend's `_call_task_errbacks`, which is `original`.

    Celery still decides which errbacks are inline. Those that need a task of their own are swapped for signatures that
    only record such a call, and are sent afterwards.
    """
    errbacks = [celery.signature(errback) for errback in request.errbacks]
    needs_own_task = [_needs_own_task(celery, errback) for errback in errbacks]
    is_eager = celery.conf.task_always_eager or getattr(request, "is_eager", False)
    if not any(needs_own_task) or is_eager or celery not in celery_apps():
        original(request, error, traceback)
        return
    called_inline: list[Any] = []
    patched_request = copy(request)
    patched_request.errbacks = [
        _recording_signature(errback, called_inline) if is_sent else errback
        for errback, is_sent in zip(errbacks, needs_own_task, strict=True)
    ]
    original(patched_request, error, traceback)
    # Send them only now. Celery 5.7 just logs the exception of an inline errback, so a failed send would be lost.
    for errback in called_inline:
        _send_as_task(errback, request, error, traceback)


def _needs_own_task(celery: Any, errback: Any) -> bool:
    task = celery.tasks.get(errback.task)
    if task is None or errback.subtask_type:
        return False  # Celery sends it anyway
    has_concurrency_key = errback.options.get(concurrency.OPTION) is not None or concurrency.has_option(task)
    return has_concurrency_key or is_wrapped_in_once(task)


class _ErrbackProxy(TaskProxy):
    __slots__ = ()

    @property
    def __header__(self) -> object:
        """A function with the task's signature, less the parameter `tx`, which we pass to an `exactly_once` task.

        Celery counts its parameters. It calls an errback with several inline, and sends one with a single parameter
        (the failed task's id) as a task. For a task with `bind=True` it is a `partial`, and Celery sends that too.
        """
        header = self._get_current_object().__header__
        return header if isinstance(header, partial) or not takes_tx(header) else without_tx(header)


def _recording_signature(errback: Any, called: list[Any]) -> Any:
    """Return a signature that is sent as usual, but only adds the errback to a list if it is called."""
    proxy = _ErrbackProxy(errback.type, lambda *_, **__: called.append(errback))
    return Signature(proxy, errback.args, errback.kwargs, errback.options, immutable=errback.immutable, app=errback.app)


def _send_as_task(errback: Any, request: Any, error: Exception, traceback: str | None) -> None:
    parent_options = {"parent_id": request.id, "root_id": request.root_id or request.id}
    send = partial(errback.apply_async, transactional=True, ignore_result=True, **parent_options)
    if errback.immutable:
        send()
        return

    def send_with(fields: Mapping[str, object], attributes: Mapping[str, object], **options: object) -> None:
        exception = {"exception": failures.serialize_exception(error), "attributes": attributes}
        headers = {**(errback.options.get("headers") or {}), _EXCEPTION_HEADER: json.dumps(exception)}
        arguments = (fields, failures.truncate_text(str(error)), failures.truncate_traceback(traceback))
        # The failed task may hide its arguments from logs and pages, so they do not appear here either.
        send(arguments, headers=headers, argsrepr=repr((request.id, type(error).__name__)), **options)

    fields = _serializable_attributes(
        {name: value for name, value in vars(request).items() if name not in _CANVAS_FIELDS + _ARGUMENT_FIELDS}
    )
    all_fields = fields | {name: getattr(request, name) for name in _ARGUMENT_FIELDS}
    serializers = [values.serializer_of(errback.app, errback), "pickle"]
    for serializer in values.accepted_serializers(serializers, errback.app.conf.accept_content):
        with suppress(EncodeError, InvalidRequest):
            send_with(all_fields, _serializable_attributes(vars(error)), serializer=serializer)
            return
    # No serializer could encode it, or it was too large. The errback must run all the same, so it gets only the fields
    # that identify the request.
    send_with({name: fields.get(name) for name in ("id", "task", "root_id", "parent_id", "retries")}, {})


def _serializable_attributes(attributes: Mapping[str, object]) -> dict[str, object]:
    serializable = {}
    for name, value in attributes.items():
        if not name.startswith("_"):
            with suppress(TypeError, ValueError, RecursionError):
                serializable[name] = json.loads(json.dumps(value))
    return serializable


def restore_arguments(task: Any, request: Mapping[str, Any], args: tuple[Any, ...]) -> tuple[Any, ...]:
    """Return the arguments for a task's function. They are unchanged, unless `_send_as_task` has sent this task."""
    if (header := request.get(_EXCEPTION_HEADER)) is None:
        return args
    exception_fields = json.loads(header)
    error = task.backend.exception_to_python(exception_fields["exception"])
    vars(error).update(exception_fields["attributes"])
    fields, _, *other_args = args
    task.signature_from_request = partial(_signature_for_retry, task)
    return (Context(fields), error, *other_args)


def _signature_for_retry(task: Any, request: Any = None, args: Any = None, *more: Any, **options: Any) -> Any:
    """Undo `restore_arguments`, because `retry` sends the arguments of the call, and JSON cannot write these."""
    request = task.request if request is None else request
    if args is None and request.get(_EXCEPTION_HEADER) is not None:
        failed, error, *other_args = request.args
        args = (vars(failed), failures.truncate_text(str(error)), *other_args)
        options.setdefault("argsrepr", request.get("argsrepr"))
    return type(task).signature_from_request(task, request, args, *more, **options)

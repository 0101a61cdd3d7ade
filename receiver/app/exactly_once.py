"""The option `exactly_once`, for a task that only changes the receiver's own database.

The body runs in the transaction that stores the handed-back payload, so its writes commit exactly once. Most tasks
should use `@once` instead. This option is for a short task whose writes a separate Orbit must be able to replay after
the database is restored from a backup.
"""

from __future__ import annotations

import dataclasses
import inspect
from functools import wraps
from typing import TYPE_CHECKING, Any, Final

import msgspec

from orbit.protocol import marker
from orbit.protocol.encrypted import key_id_in
from orbit.protocol.json.decoding import Decoder
from orbit.protocol.limits import Limits
from orbit.runtime.task_logs import enter_task
from orbit.sdk.errors import InvalidConfiguration, InvalidRequest
from orbit.sdk.usercode.results import TooLarge, Unfit, text_of
from receiver.app import encrypted
from receiver.core.handler.encryption_scope import note_decrypted
from receiver.core.handler.function import UserFunction
from receiver.core.handler.hand_backs import handed_back_payload

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit.protocol.events.event import Event
    from orbit.sdk.runner.handlers import RegisteredHandler, TaskContext
    from receiver.outbox.request import Options

DEFAULT_OPTIONS: Final[Options] = {"idempotent": True, "max_attempts": 100}
"""Handing a payload back has no side effect, so the worker's part can be repeated freely."""

NO_ON_SUCCESS_MESSAGE: Final = (
    "with exactly_once, the task's own function is the one for its success; move on_success into it"
)

_LIMITS: Final = Limits()


def hand_back(task_id: str, versions: str, payload: object, *, quiet: bool = False) -> dict[str, object]:
    """Return the worker's result for a payload.

    `quiet` says that the body's success needs no announcement, which is an extra task that runs Celery's signals and
    callbacks. The flag is left out if the payload leaves no room for it.
    """
    result = marker.build(task_id, versions) | {"payload": payload}
    marked = result | {"quiet": True}
    return marked if quiet and _fits_in_result(marked) else result


def check_payload_fits(name: str, versions: str, payload: object) -> None:
    """Raise InvalidRequest if a payload cannot be handed back, because a result's limits are lower."""
    if not _fits_in_result(hand_back("0" * 32, versions, payload)):
        raise InvalidRequest(
            f"payload of {name}: with exactly_once, it must be JSON of less than {_LIMITS.result_bytes} bytes and"
            f" {_LIMITS.content_depth} levels; store the data in a table, and pass its key"
        )


def _fits_in_result(result: object) -> bool:
    try:
        text_of(result, _LIMITS)
    except (TooLarge, Unfit):
        return False
    return True


def takes_tx(function: Callable[..., Any]) -> bool:
    return "tx" in inspect.signature(function).parameters


def without_tx(function: Callable[..., Any]) -> Callable[..., Any]:
    """Return a stand-in with the body's signature less `tx`, against which the task's payload is checked."""

    @wraps(function)
    def stand_in(*_: object) -> None: ...

    signature = inspect.signature(function)
    others = [parameter for name, parameter in signature.parameters.items() if name != "tx"]
    vars(stand_in)["__signature__"] = signature.replace(parameters=others)
    return stand_in


def versions_of(handler: RegisteredHandler) -> str:
    """Return the handler version and the payload version, which tell apart the definitions of one task name."""
    return f"{handler.capability.handler_version} {handler.capability.payload_version}"


def make_worker_handler(handler: RegisteredHandler) -> RegisteredHandler:
    """Return the handler that a worker runs instead of the body: it validates the payload and hands it back.

    Raises InvalidConfiguration.
    """
    if handler.takes_context:
        raise InvalidConfiguration(
            f"task {handler.capability.handler}: with exactly_once, the function takes its payload,"
            " and `tx` if it needs the transaction; it has no context"
        )

    async def call(payload: msgspec.Raw, context: TaskContext) -> object:
        # Called only to raise WorkerFailure if the payload is invalid.
        encrypted.read_payload(handler, bytes(payload), context.labels)
        return hand_back(context.task_id, versions_of(handler), payload)

    return dataclasses.replace(
        handler,
        function=call,
        is_async=True,
        takes_context=True,
        payload=Decoder(msgspec.Raw),
        default=inspect.Parameter.empty,
    )


def as_result_function(body: Callable[..., Any], handler: RegisteredHandler) -> UserFunction:
    """Wrap the body as a function of `(tx, event)`, which the receiver calls with the handed-back payload."""
    signature = inspect.signature(body)
    payload_parameters = [] if handler.ignores_payload else [name for name in signature.parameters if name != "tx"][:1]

    @wraps(body)
    def call(tx: object, event: Event) -> object:
        enter_task(event.task_id, event.handler, event.labels)
        if key_id_in(handler.capability.handler_version) is not None:
            note_decrypted()
        bound = signature.bind_partial()
        payload = encrypted.decrypt_payload(handler.capability.handler_version, handed_back_payload(event))
        bound.arguments.update({name: handler.read(payload, event.labels) for name in payload_parameters})
        if "tx" in signature.parameters:
            bound.arguments["tx"] = tx
        result = body(*bound.args, **bound.kwargs)
        # The body's value is dropped. But the caller must await a coroutine, and refuse a generator, which has not run.
        return result if inspect.isawaitable(result) or inspect.isgenerator(result) else None

    return UserFunction(call, is_task=True)

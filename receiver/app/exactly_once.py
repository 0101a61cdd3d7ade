"""Connects an App's tasks with `receiver.exactly_once`.

That package is imported late, because a process that only sends tasks needs no SQLAlchemy.
"""

from __future__ import annotations

import inspect
from functools import partial, wraps
from typing import TYPE_CHECKING, Any

from receiver.core.handler.function import is_async

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit.protocol.events.event import Event
    from orbit.sdk.runner.handlers import RegisteredHandler
    from receiver.core.handler.transaction import Transaction
    from receiver.outbox.request import Options


def takes_tx(function: Callable[..., Any]) -> bool:
    return "tx" in inspect.signature(function).parameters


def without_tx(function: Callable[..., Any]) -> Callable[..., Any]:
    """Return a stand-in with the function's signature, less `tx`."""
    return _with_signature_of(function, lambda *_: None)


def in_once(function: Callable[..., Any]) -> Callable[..., Any]:
    """Return what a worker calls in place of the function. It takes the same arguments, except for `tx`."""
    signature, has_tx = inspect.signature(function), takes_tx(function)

    def call_function(arguments: tuple[object, ...], tx: object) -> Any:
        values = visible_signature.bind(*arguments).arguments | ({"tx": tx} if has_tx else {})
        bound = inspect.BoundArguments(signature, values)
        return function(*bound.args, **bound.kwargs)

    def call(*arguments: object) -> Any:
        from receiver.exactly_once.call import call_once

        return call_once(function, partial(call_function, arguments))

    async def call_async(*arguments: object) -> Any:
        from receiver.exactly_once.call import await_once

        return await await_once(function, partial(call_function, arguments))

    wrapper = _with_signature_of(function, call_async if is_async(function) else call)
    visible_signature = inspect.signature(wrapper)
    return wrapper


def check_database() -> None:
    """Raise InvalidConfiguration if this worker has no database for such tasks."""
    from receiver.exactly_once import connections

    connections.check_database()


async def resubmit(in_replay: RegisteredHandler | None, defaults: Options, tx: Transaction, event: Event) -> None:
    """The result function for a hand-back. Safe to cancel."""
    from receiver.exactly_once import resubmission

    await resubmission.resubmit(in_replay, defaults, tx, event)


def _with_signature_of(function: Callable[..., Any], wrapper: Callable[..., Any]) -> Callable[..., Any]:
    signature = inspect.signature(function)
    others = [parameter for name, parameter in signature.parameters.items() if name != "tx"]
    vars(wraps(function)(wrapper))["__signature__"] = signature.replace(parameters=others)
    return wrapper

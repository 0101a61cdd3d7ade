"""Warn in the worker if a task's result would arrive changed, because only the worker has the value itself."""

from __future__ import annotations

import dataclasses
import warnings
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from typing import TYPE_CHECKING

from orbit.protocol.result import RESULT_BYTES_MAX
from orbit.sdk.usercode.changes import first_change
from orbit.sdk.usercode.definitions import warn
from orbit.sdk.usercode.exceptions import logs_details
from orbit.sdk.usercode.functions import is_awaitable, was_awaited
from orbit.sdk.usercode.results import payload_of, size_of

if TYPE_CHECKING:
    from orbit.protocol.json.decoding import Decoder
    from orbit.sdk.runner.handlers import RegisteredHandler


def checking_result(handler: RegisteredHandler, readers: Callable[[], Iterable[Decoder]]) -> RegisteredHandler:
    """Return a handler that calls `check_result` for what it returns."""

    def checked(value: object) -> object:
        # Decided by the value, as in the runner, because a decorator can hide that a function is async.
        if not is_awaitable(value):
            check_result(handler.capability.handler, value, readers)
        elif not was_awaited(value):
            return finish(value)
        return value

    async def finish(rest: Awaitable[object]) -> object:
        return checked(await rest)

    return dataclasses.replace(handler, function=lambda *arguments: checked(handler.function(*arguments)))


def check_result(name: str, value: object, readers: Callable[[], Iterable[Decoder]]) -> None:
    """Warn if one of the readers would get another value. The task's work is done, so this raises no Exception."""
    try:
        if change := _change_of(value, readers):
            warn(f"result of {name} would arrive changed: {change}")
    except RuntimeWarning as warning:  # a filter has made it an error
        warnings.showwarning(warning, RuntimeWarning, __file__, 0)


def _change_of(value: object, readers: Callable[[], Iterable[Decoder]]) -> str | None:
    # The runner reports a value that is too large or has no JSON, and a reader one that does not fit its type.
    if value is None or size_of(value) > RESULT_BYTES_MAX:
        return None
    with suppress(Exception):
        text = payload_of(value)
        for reader in readers():
            # The warning goes to the worker's log, and keys can be data.
            if change := first_change(value, reader.decode(text), reader.kind, name_keys=logs_details()):
                return change
    return None

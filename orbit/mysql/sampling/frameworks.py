"""Where a framework offers its own connection for a sample. A web process can import this without loading a driver."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, TypeAlias

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit.mysql.connection.application import Sample
    from orbit.mysql.dsn import DSN

    SampleHook: TypeAlias = Callable[[DSN], Sample | None]
    """It runs in a new thread, and returns None unless its framework uses the DSN's database."""

SAMPLE_HOOKS: Final[dict[SampleHook, Callable[[], bool]]] = {}
"""Each hook, with a test of whether its framework is set up. That can happen at any time, even in a handler."""


def ready_hooks() -> tuple[SampleHook, ...]:
    return tuple(hook for hook, is_set_up in SAMPLE_HOOKS.copy().items() if is_set_up())


def errno_of_any_driver(error: Exception) -> int | None:
    """Return MySQL's number of an error. A framework's connection can have another driver than ours."""
    return next((number for number in error.args[:1] if isinstance(number, int)), None)

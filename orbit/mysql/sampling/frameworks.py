"""Where a framework offers its own connection for a sample. A web process can import this without loading a driver."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit.mysql.connection.application import Sample
    from orbit.mysql.dsn import DSN

SAMPLE_HOOKS: Final[set[Callable[[DSN], Sample | None]]] = set()
"""Each runs in a new thread, and returns None unless its framework uses the DSN's database."""


def errno_of_any_driver(error: Exception) -> int | None:
    """Return MySQL's number of an error. A framework's connection can have another driver than ours."""
    return next((number for number in error.args[:1] if isinstance(number, int)), None)

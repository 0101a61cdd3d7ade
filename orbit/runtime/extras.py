"""Import code that needs an optional extra of the package only when it is used, with a clear error if it is missing."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from importlib import import_module
from typing import Any, Final

_OURS: Final = ("orbit", "receiver")


class MissingExtra(Exception):
    """A library is not installed. The message names it, and the extra that installs it."""


def load(where: str, extra: str | None = None) -> Any:
    """Import a command from a table, by `module:attribute`. Raises MissingExtra as `needing` does."""
    module, _, attribute = where.partition(":")
    with needing(extra):
        if extra == "sandbox":
            # Only its node needs the server's libraries, and that starts after MySQL has been downloaded.
            import_module("httptools")
        return getattr(import_module(module), attribute)


@contextmanager
def needing(extra: str | None) -> Iterator[None]:
    """Raise MissingExtra if an import in this context lacks a library of the extra."""
    try:
        yield
    except ModuleNotFoundError as error:
        # If a module of this project is missing, the package is broken, and installing an extra does not help.
        if extra is None or (error.name or "").partition(".")[0] in _OURS:
            raise
        raise MissingExtra(f"needs {error.name}; install result-inbox[{extra}]") from None

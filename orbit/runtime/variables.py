"""The environment as this project reads it: `os.environ`, and values that no child program may inherit.

A command gets settings such as the database's password from Django or Celery. In `os.environ`, they would reach every
program that a task or a handler starts. A forked process still has them.
"""

from __future__ import annotations

import os
from collections import ChainMap
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Mapping

PAGE_TOKENS: Final = ("ORBIT_PAGE_TOKEN", "RECEIVER_PAGE_TOKEN")


class _Variables(ChainMap[str, str]):
    def __repr__(self) -> str:
        return "VARIABLES"  # reports of errors show the values of local variables


_private: Final[dict[str, str]] = {}
VARIABLES: Final[Mapping[str, str]] = _Variables(_private, os.environ)
"""Read a secret from this, and not from `os.environ`."""


def set_privately(name: str, value: str) -> None:
    """Give a variable a value in `VARIABLES` only. An empty one hides that of `os.environ` from this project."""
    _private[name] = value


def set_publicly(name: str, value: str) -> None:
    """Give a variable a value that child programs inherit."""
    _private.pop(name, None)
    os.environ[name] = value


def withhold_page_tokens() -> None:
    """Move the pages' passwords out of `os.environ`. Call it once the application, which may read them, is imported.

    The other variables that the user has set stay, because a child program may need them to send tasks.
    """
    for name in PAGE_TOKENS:
        if (token := os.environ.pop(name, None)) is not None:
            _private.setdefault(name, token)

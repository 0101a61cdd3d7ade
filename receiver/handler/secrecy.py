"""Whether the running code acts for an encrypted task, so that the tasks which it sends must be encrypted too."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Final


@dataclass(slots=True, eq=False)
class Secrecy:
    """The state of one run of a task, or of one call of a result function.

    It is mutable because the hooks that run after the COMMIT have a copy of the context from before the function ran.
    """

    is_encrypted: bool = False


SECRECY: Final[ContextVar[Secrecy | None]] = ContextVar("receiver_secrecy", default=None)


@contextmanager
def within(secrecy: Secrecy) -> Iterator[Secrecy]:
    """Run a block as a part of that run or call."""
    token = SECRECY.set(secrecy)
    try:
        yield secrecy
    finally:
        SECRECY.reset(token)


def note_decrypted() -> None:
    """Record that the running task or result function has got decrypted data."""
    if (secrecy := SECRECY.get()) is not None:
        secrecy.is_encrypted = True


def has_decrypted() -> bool:
    """Whether the running task or result function has got decrypted data."""
    return (secrecy := SECRECY.get()) is not None and secrecy.is_encrypted

"""Tracks whether the running code acts for an encrypted task, so that the tasks which it sends are encrypted too."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Final


@dataclass(slots=True, eq=False)
class EncryptionScope:
    """The state of one run of a task, or of one call of a result function.

    The variable holds this mutable object, and not a bool, because hooks such as `on_commit` run in a copy of the
    context that was made before the function ran. Through the shared object, they still see that it has decrypted data.
    """

    is_encrypted: bool = False


ENCRYPTION_SCOPE: Final[ContextVar[EncryptionScope | None]] = ContextVar("receiver_secrecy", default=None)


@contextmanager
def use_encryption_scope(scope: EncryptionScope) -> Iterator[EncryptionScope]:
    token = ENCRYPTION_SCOPE.set(scope)
    try:
        yield scope
    finally:
        ENCRYPTION_SCOPE.reset(token)


def note_decrypted() -> None:
    if (scope := ENCRYPTION_SCOPE.get()) is not None:
        scope.is_encrypted = True


def has_decrypted() -> bool:
    return (scope := ENCRYPTION_SCOPE.get()) is not None and scope.is_encrypted

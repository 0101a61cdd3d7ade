"""Wait for as long as another session holds a lock, as a backup does with LOCK TABLES or FLUSH TABLES."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final, TypeVar

from orbit.error_numbers import LOCK_WAIT_TIMEOUT
from orbit.mysql.errors import DatabaseError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

T = TypeVar("T")

_PAUSE_S: Final = 1.0
_REASON: Final = f"another session, such as a backup, holds a lock (error {LOCK_WAIT_TIMEOUT})"


async def outlast_locks(call: Callable[[], Awaitable[T]], report: Callable[[str], object]) -> T:
    """Repeat `call` while the server ends its waits for a lock, and `report` why. Safe to cancel if `call` is.

    A global read lock also holds up a COMMIT, so `call` must be safe to repeat even if it has committed.
    """
    while True:
        try:
            return await call()
        except DatabaseError as error:
            if error.errno != LOCK_WAIT_TIMEOUT:
                raise
        report(_REASON)
        await asyncio.sleep(_PAUSE_S)

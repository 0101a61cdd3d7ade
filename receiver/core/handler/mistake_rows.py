"""Writes mistakes to `receiver_state`. `receiver.core.observe.mistakes` reads and dismisses them."""

from __future__ import annotations

from hashlib import sha256
from typing import TYPE_CHECKING, Final

from receiver.core.handler.mistakes import Mistake
from receiver.core.records import state

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit.mysql.transaction import Transaction

MISTAKE_KEY_PREFIX: Final = "mistake:"


async def write_mistakes(scope: Mapping[str, str], values: Mapping[Mistake, str], transaction: Transaction) -> None:
    """Write one row for each mistake. An empty value marks it as dismissed."""
    for mistake, value in sorted(values.items()):
        name = f"{MISTAKE_KEY_PREFIX}{mistake.kind}:{sha256(mistake.line.encode()).hexdigest()}"
        await state.write(transaction, scope, name, value)

"""Remember the keys of tasks whose payloads differed in a replay, until an operator dismisses them.

A replay submits follow-up tasks again, under the same idempotency keys, so Orbit does not run them a second time. If
the replay gave such a task another payload, its result is therefore still for the first one, and an operator should
know.

The keys of each queue are kept in one value of `receiver_state`. The calls run in the caller's transaction, so a key
commits together with the new state of its row in the outbox.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit.runtime.logs import get_logger
from receiver.core.records import state
from receiver.core.records.state import SHARED_OWNER

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit.mysql.transaction import Transaction

MAX_KEYS: Final = 1000
"""The keys are generated ones with 32 characters, so this many fit into the value's column."""

_VALUE_NAME: Final = "changed_tasks"

_log: Final = get_logger("receiver.outbox.changed")  # applications configure the logger `receiver.outbox`


def warn(keys: Sequence[str]) -> None:
    if keys:
        _log.warning(
            "replayed tasks had other payloads",
            keys=" ".join(keys),
            effect="they do not run again, and their results are for the first payloads",
            todo="run: receiver status",
        )


async def add_keys(transaction: Transaction, queue_id: str, keys: Sequence[str]) -> None:
    """Add keys to the stored ones."""
    if keys:
        stored = (await state.setdefault(transaction, _scope(queue_id), _VALUE_NAME, "")).split()
        await state.write(
            transaction, _scope(queue_id), _VALUE_NAME, " ".join([*dict.fromkeys([*stored, *keys])][:MAX_KEYS])
        )


async def read_keys(transaction: Transaction, queue_id: str, *, lock: bool = False) -> list[str]:
    return (await state.read(transaction, _scope(queue_id), _VALUE_NAME, lock=lock) or "").split()


async def remove_keys(transaction: Transaction, queue_id: str, keys: Sequence[str]) -> None:
    remaining = [key for key in await read_keys(transaction, queue_id, lock=True) if key not in keys]
    await state.write(transaction, _scope(queue_id), _VALUE_NAME, " ".join(remaining))


def _scope(queue_id: str) -> dict[str, str]:
    return {"consumer_name": SHARED_OWNER, "queue_id": queue_id}  # all receivers of a queue share the outbox

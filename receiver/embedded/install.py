"""Install, upgrade or stop using an embedded Orbit.

The server's own program, in a child process, creates the tables. Then the id of its queue is recorded in
`receiver_state`, so the receiver's own tables must exist.

The functions block, and are safe to repeat. They raise EmbeddedFailed, DatabaseError, and the errors of wrong settings.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final, TypeVar

from orbit.mysql.lane import Lane
from orbit.protocol.embedded import FENCE_TABLE, Migrate
from orbit.runtime.process import loop
from orbit.runtime.settings import Environment, SettingsError
from receiver.core.records.access import RowReader, sql
from receiver.core.records.catalog import read_visible_tables
from receiver.core.records.grants import read_account
from receiver.core.records.outbox.rows import ANY_FOR_OTHER_QUEUE
from receiver.core.records.schema import receiver_state
from receiver.core.records.state import (
    CALL_TIMEOUT_S,
    FORGET_OTHER_QUEUES,
    RECEIVED_QUEUES,
    is_readable,
    read_embedded_queue,
    write_embedded_queue,
)
from receiver.core.settings import DSN_VARIABLE, URL_VARIABLE, load_dsn
from receiver.embedded.child import EmbeddedFailed, ServerProcess

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping

    from orbit.mysql.transaction import Transaction

T = TypeVar("T")

_HAS_TABLE: Final = sql(
    "SELECT 1 FROM information_schema.tables WHERE table_schema = DATABASE() AND table_name = $name"
)

_PRIVILEGES: Final = "SELECT, INSERT, UPDATE, DELETE"

_HAS_SEPARATE_ORBIT: Final = (
    "this database gets the results of a separate Orbit, and two Orbits cannot share an outbox. To leave that one, let"
    " its tasks end, stop its workers, and run: receiver init --embedded --switch"
)
_STILL_SENDING: Final = (
    "the outbox has waiting tasks for the separate Orbit; let its workers run until `receiver outbox list` is empty"
)


def refuse_separate_url(variables: Mapping[str, str]) -> None:
    if Environment(variables).optional(URL_VARIABLE) is not None:
        raise SettingsError(
            URL_VARIABLE, "names a separate Orbit, but an embedded one is asked for; choose one of them"
        )


def read_embedded_queue_id(variables: Mapping[str, str]) -> str | None:
    """Return the id of the embedded Orbit's queue, or None if the database has none, or lacks the receiver's tables."""

    async def read(transaction: Transaction) -> str | None:
        return await read_embedded_queue(transaction) if await is_readable(transaction) else None

    return _with_connection(variables, lambda lane: lane.read(read, budget_s=CALL_TIMEOUT_S))


def has_embedded_tables(variables: Mapping[str, str]) -> bool:
    """Return whether the database has tables of an embedded Orbit, whether or not it is recorded.

    This looks for `FENCE_TABLE`, which is the first of those tables that a backup brings back.
    """
    return bool(
        _with_connection(
            variables, lambda lane: RowReader(lane, {}, CALL_TIMEOUT_S).fetch(_HAS_TABLE, name=FENCE_TABLE)
        )
    )


def refuse_unreadable_record(variables: Mapping[str, str]) -> None:
    """Raise EmbeddedFailed if the account sees the table that records an embedded Orbit, but may not read it."""

    async def check(transaction: Transaction) -> None:
        table = (await read_visible_tables(transaction)).get(receiver_state.name)
        if table is not None and "SELECT" not in table.privileges:
            grant = (await read_account(transaction)).grant(_PRIVILEGES)
            raise EmbeddedFailed(
                f"the account lacks SELECT on {receiver_state.name}; as an administrator, run: {grant}"
            )

    _with_connection(variables, lambda lane: lane.read(check, budget_s=CALL_TIMEOUT_S))


def install(variables: Mapping[str, str], *, switch: bool = False) -> None:
    """Create or upgrade the embedded Orbit. Only with `switch`, it may take the place of a separate one."""
    refuse_separate_url(variables)
    if not switch:
        _commit(variables, _refuse_separate)
    queue_id = migrate(variables)
    _commit(variables, partial(_record_as_embedded, queue_id=queue_id))


def migrate(variables: Mapping[str, str], *, check: bool = False) -> str:
    """Create or upgrade Orbit's tables, and return the queue's id. With `check`, fail if there is something to do."""
    child = ServerProcess(Migrate(dsn_variable=DSN_VARIABLE, log_level="WARNING", check=check), variables)
    try:
        return child.answer()
    finally:
        child.stop()


def forget_embedded(variables: Mapping[str, str]) -> None:
    """Record that the database has no embedded Orbit. Its tables stay."""
    _commit(variables, partial(write_embedded_queue, queue_id=None))


async def _refuse_separate(transaction: Transaction) -> None:
    if await transaction.fetch(RECEIVED_QUEUES) and await read_embedded_queue(transaction) is None:
        raise EmbeddedFailed(_HAS_SEPARATE_ORBIT, wrong_setting=True)


async def _record_as_embedded(transaction: Transaction, queue_id: str) -> None:
    """Record this queue as the embedded one, and forget all others. Raises EmbeddedFailed if tasks wait for those."""
    if await read_embedded_queue(transaction) == queue_id:
        return
    if await transaction.fetch_one(ANY_FOR_OTHER_QUEUE, {"queue_id": queue_id}) is not None:
        raise EmbeddedFailed(_STILL_SENDING)
    # An outbox row may name no queue. It then goes to the only queue whose results this database receives. While the
    # separate Orbit's queue is still recorded, there would be two, and such rows would not be submitted.
    await transaction.execute(FORGET_OTHER_QUEUES, {"queue_id": queue_id})
    await write_embedded_queue(transaction, queue_id)


def _commit(variables: Mapping[str, str], work: Callable[[Transaction], Awaitable[T]]) -> T:
    return _with_connection(variables, lambda lane: lane.run(work, budget_s=CALL_TIMEOUT_S))


def _with_connection(variables: Mapping[str, str], use: Callable[[Lane], Awaitable[T]]) -> T:

    async def run() -> T:
        async with Lane(load_dsn(variables), name="receiver-mode") as lane:
            return await use(lane)

    return loop.run(run())

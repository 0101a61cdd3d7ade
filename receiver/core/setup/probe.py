"""Test whether the database can store and commit events: at the start, for `doctor`, and during an outage.

The tests leave the tables as they were.
"""

from __future__ import annotations

from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from orbit.error_numbers import DUPLICATE_KEY
from orbit.mysql.checks.server import check_logged
from orbit.mysql.errors import CommitUnconfirmed, DuplicateKey, Kind, NotCommitted, Stage
from orbit.protocol.events.event import Event
from orbit.protocol.json.values import new_id
from orbit.runtime.logs import get_logger
from receiver.core.inbox import statements as sql
from receiver.core.inbox.outcome import EventRefused
from receiver.core.inbox.record import record_of
from receiver.core.inbox.store import STORE_TIMEOUT_S, Store
from receiver.core.inbox.unchecked import UncheckedStore
from receiver.core.records.event_sql import SELECT_SCOPES
from receiver.core.setup.startup import DatabaseRefused, check_at_start, check_essentials

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping

    from orbit.mysql.lane import Lane
    from orbit.mysql.transaction import Transaction

PROOF_ROWS: Final = 8
"""How many inbox rows `prove_commit` may choose from.

While COMMITs hang, each restart leaves a session behind that locks one row, so this also limits those sessions.
"""

_FAKE_ID_PREFIX: Final = "rehearsal-"
"""A prefix that no real id can have, because ids are hexadecimal digits."""

_log: Final = get_logger("receiver.setup.probe")  # users' filters know this name


class _NoFreeRow(Exception):
    """There is no row with which to prove a COMMIT."""


class Probe:
    """The tests for one consumer of one queue. It takes the arguments of a `Store`, and allows one call at a time.

    Only `is_outage_over` can store a real event, and needs the argument `admit` for that.
    """

    def __init__(self, lane: Lane, **for_store: Any) -> None:
        self.lane = lane
        self.store = (Store if "admit" in for_store else UncheckedStore)(lane, **for_store)
        self._proof_row: dict[str, str] | None = None

    def checks(self) -> Mapping[str, Callable[[], Awaitable[object]]]:
        """Return everything that is checked in the database before the first delivery, in this order.

        Each check raises DatabaseRefused, NotCommitted or CommitUnconfirmed.
        """
        return {
            "server and tables": partial(check_at_start, self.lane),
            "storing an event": self.rehearse,
            "COMMIT": self.prove_commit,
        }

    async def is_outage_over(self, in_doubt: Event | None, probes: int) -> bool:
        """Return whether an outage is over, and log the reason if it is not. Safe to cancel.

        `in_doubt` is the last event whose COMMIT was not confirmed. It is stored as the test of a COMMIT if no inbox
        row is available for `prove_commit`.
        """
        # The lane checks each new connection for whether it leads to the right database. Have it repeat that on its
        # present one, because another database's dump may have been loaded meanwhile.
        self.lane.admit_again()
        try:
            await check_essentials(self.lane)
            await self.rehearse()
            if not await self.prove_commit() and in_doubt is not None:
                with suppress(EventRefused):
                    await self.store.apply(in_doubt)
        except (NotCommitted, CommitUnconfirmed) as error:
            log_fields = {"errno": error.errno, "kind": str(error.kind), "reason": str(error)}
            _log.warning("database still unavailable", **log_fields, probes=probes)
        except DatabaseRefused as error:
            _log.error("database refused", reason=str(error), probes=probes)
        else:
            return True
        return False

    async def rehearse(self) -> None:
        """Store fake events as real ones are (a new one, a stale one, a batch), and roll back. No handler is called.

        Raises NotCommitted if an event could not be stored, for example without a connection, a table or a privilege.
        Raises DatabaseRefused if the binary log would leave it out. Safe to cancel.
        """
        task_id = _fake_id()
        ids_and_versions = ((task_id, 2), (task_id, 1), (_fake_id(), 1), (_fake_id(), 1))
        new, stale, *batch = (
            record_of(_fake_event(self.store.scope["queue_id"], fake_task_id, version), **self.store.scope)
            for fake_task_id, version in ids_and_versions
        )

        async def work(transaction: Transaction) -> None:
            # With `compare`, the store first reads the task's stored version, which it must for a stale event.
            await self.store.write([new], None, transaction, compare=False)
            await self.store.write([stale], None, transaction, compare=True)
            write_batch = partial(self.store.write, batch, None, transaction, compare=False)
            if problems := await check_logged(transaction, write_batch):
                raise DatabaseRefused(problems)
            # Not `fetch_last`, because on OceanBase the store's last checks follow with queries of their own.
            await transaction.fetch(sql.SELECT_MANY, {**self.store.scope, "event_ids": [new.event_id]})

        try:
            await self.lane.read(work, budget_s=STORE_TIMEOUT_S)
        except (DuplicateKey, NotCommitted) as error:
            # Both errors normally mean that an event, or a newer one of its task, is stored already. These ids are new,
            # so here the cause must be something that was added to the tables.
            if error.errno not in {DUPLICATE_KEY, sql.NOT_NEWER}:
                raise
            raise NotCommitted(error.errno, Kind.DATA, Stage.WORKING, "a key or a trigger refuses new events") from None

    async def prove_commit(self, *, budget_s: float = STORE_TIMEOUT_S) -> bool:
        """Test a COMMIT: change an inbox row, change it back, and commit. Return false if there is no unlocked row.

        A transaction that is rolled back waits neither for the disk nor for replicas, so it succeeds even while COMMITs
        hang. This transaction waits for both, as an event's does, and leaves the tables as they were. It has no row
        of its own, because the receiver may not delete rows.

        Raises NotCommitted, CommitUnconfirmed. Safe to cancel.
        """

        async def work(transaction: Transaction) -> None:
            # If the last test's COMMIT hangs, its MySQL session still locks its row. Use the same row, and so wait for
            # that lock. With another row, each test would leave one more hanging session behind.
            self._proof_row = self._proof_row or await self._row_for_proof(transaction)
            await transaction.execute(sql.MOVE_TIME, self._proof_row)
            await transaction.execute(sql.MOVE_TIME_BACK, self._proof_row)

        try:
            await self.lane.run(work, budget_s=budget_s)
        except _NoFreeRow:
            return False
        self._proof_row = None
        return True

    async def _row_for_proof(self, transaction: Transaction) -> dict[str, str]:
        """Return the key of an inbox row that is not locked, as by another receiver whose COMMIT hangs.

        The last of `PROOF_ROWS` rows is returned even if it is locked, so that the caller waits for its lock. Raises
        _NoFreeRow if there are fewer rows and none is free.
        """
        rows = await transaction.fetch(sql.SELECT_ANY_RECORDED, {**self.store.scope, "most": PROOF_ROWS})
        for number, (event_id,) in enumerate(rows, 1):
            identity = {**self.store.scope, "event_id": event_id}
            if number == PROOF_ROWS or await transaction.fetch(sql.LOCK_IF_FREE, identity):
                return identity
        raise _NoFreeRow

    async def other_names(self) -> list[str]:
        """Return the names of other receivers of this queue, if no event is stored under this store's own name.

        That is a sign of a mistyped RECEIVER_NAME. Raises NotCommitted. Safe to cancel.
        """
        rows = await self.lane.read(lambda tx: tx.fetch(SELECT_SCOPES), budget_s=STORE_TIMEOUT_S)
        names = {name for name, queue_id in rows if queue_id == self.store.scope["queue_id"]}
        return [] if self.store.scope["consumer_name"] in names else sorted(names)


def _fake_id() -> str:
    return _FAKE_ID_PREFIX + new_id()[len(_FAKE_ID_PREFIX) :]


def _fake_event(queue_id: str, task_id: str, version: int) -> Event:
    event_id = _fake_id()
    return Event(
        event_id=event_id, event_type="task.cancelled", queue_id=queue_id, task_id=task_id, task_version=version,
        state="", occurred_at=datetime.now(UTC), result=None, error_code=None, attempt_id=None, decision=None,
        effect_uncertain=False, text="{}", sha256=event_id,
    )  # fmt: skip

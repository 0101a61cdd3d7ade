"""End the MySQL session of an earlier attempt that still holds a receipt."""

from __future__ import annotations

from collections.abc import Mapping
from logging import getLogger
from typing import TYPE_CHECKING, Any, Final

from receiver.records import receipts

if TYPE_CHECKING:
    from receiver.receipts.transaction import Transaction

_NO_SUCH_SESSION: Final = 1094

_standard_log: Final = getLogger("receiver.once")


def kill_stale_session(transaction: Transaction, row: Mapping[str, Any], function_name: str) -> None:
    """End the session that holds this row's receipt. MySQL would wait hours for a host that has gone silent.

    A time limit on that session would also end a function that is only slow. Two runs of a history can both be
    alive, so only the later one does this; an id begins with its time. The next INSERT tells how it has ended.
    """
    try:
        with transaction.separate_connection() as other:
            holder = _read_receipt("READ UNCOMMITTED", other, row)
            if holder is None or _read_receipt("READ COMMITTED", other, row) is not None:
                return
            if holder.attempt_id <= row["attempt_id"]:  # it can be this attempt's own lost connection
                _standard_log.warning(
                    "once: ending MySQL session %d, in which attempt %s still holds the receipt of %s",
                    holder.session_id,
                    holder.attempt_id,
                    function_name,
                )
                # A proxy could take a plain KILL for one of its own sessions.
                other.execute(receipts.PREPARE_KILL, {"kill": f"KILL CONNECTION {holder.session_id:d}"})
                other.execute(receipts.EXECUTE_KILL, {})
    except Exception as error:
        if (errno := transaction.errno_of(error)) is None:
            raise
        if errno != _NO_SUCH_SESSION:
            _standard_log.warning("once: cannot end a session that may hold a receipt (MySQL error %s)", errno)


def _read_receipt(isolation_level: str, other: Transaction, row: Mapping[str, Any]) -> receipts.Receipt | None:
    """The transaction stays open, so that a proxy keeps the next statements on the same server."""
    for statement in ("ROLLBACK", f"SET TRANSACTION ISOLATION LEVEL {isolation_level}", "START TRANSACTION"):
        other.execute(statement, {})
    rows = other.fetch(receipts.READ, row)
    return receipts.Receipt(*rows[0]) if rows else None

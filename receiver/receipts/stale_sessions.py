"""Kills the MySQL session of an earlier attempt of a task that still locks a receipt of `once`.

If the worker's host goes silent, MySQL keeps the transaction open for hours, and the next attempt's INSERT waits for
it. A time limit on the session would not do, because it would also end a function that is only slow.
"""

from __future__ import annotations

from collections.abc import Mapping
from logging import getLogger
from typing import TYPE_CHECKING, Any, Final

from orbit.error_numbers import NO_SUCH_SESSION
from receiver.receipts.records import receipts

if TYPE_CHECKING:
    from receiver.receipts.transaction import Transaction


_standard_log: Final = getLogger("receiver.once")


def kill_stale_session(transaction: Transaction, row: Mapping[str, Any], function_name: str) -> None:
    """Kill the session that has inserted this row's receipt, but has not committed it.

    Two attempts can both be alive, so only the later one kills the other. Their ids begin with the time, and so sort by
    it.
    """
    try:
        with transaction.separate_connection() as other:
            # A receipt that only a dirty read sees belongs to an open transaction. It names its session and its
            # attempt.
            holder = _read_receipt("READ UNCOMMITTED", other, row)
            if holder is None or _read_receipt("READ COMMITTED", other, row) is not None:
                return
            # The ids are equal if the holder is this attempt's own lost connection.
            if holder.attempt_id <= row["attempt_id"]:
                _standard_log.warning(
                    "once: ending MySQL session %d, in which attempt %s still holds the receipt of %s",
                    holder.session_id,
                    holder.attempt_id,
                    function_name,
                )
                # A proxy could intercept a plain KILL, and apply the id to one of its own sessions. As a prepared
                # statement, it reaches the server.
                other.execute(receipts.PREPARE_KILL, {"kill": f"KILL CONNECTION {holder.session_id:d}"})
                other.execute(receipts.EXECUTE_KILL, {})
    except Exception as error:
        if (errno := transaction.errno_of(error)) is None:
            raise
        if errno != NO_SUCH_SESSION:
            _standard_log.warning("once: cannot end a session that may hold a receipt (MySQL error %s)", errno)


def _read_receipt(isolation_level: str, other: Transaction, row: Mapping[str, Any]) -> receipts.Receipt | None:
    """Read the receipt in a new transaction, which stays open so that a proxy does not switch servers."""
    for statement in ("ROLLBACK", f"SET TRANSACTION ISOLATION LEVEL {isolation_level}", "START TRANSACTION"):
        other.execute(statement, {})
    rows = other.fetch(receipts.READ, row)
    return receipts.Receipt(*rows[0]) if rows else None

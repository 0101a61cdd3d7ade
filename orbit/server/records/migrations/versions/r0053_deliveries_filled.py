"""Fill in whether deliveries are held, missed or discarded.

It reads the whole table, but only locks the rows that it changes, and at most one page of them at a time.
"""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from typing import Any

from alembic import op

from orbit.server.records.layout import table_name

revision = "0053"
down_revision = "0052"

PAGE = 2_000

_DELIVERIES = table_name("deliveries")
_AUDITED = (
    f"(SELECT 1 FROM {table_name('audit')} FORCE INDEX (ix_audit_object)"
    " WHERE object_id = d.{} AND action = '{}' LIMIT 1)"
)
_MISSED = (
    f"{_AUDITED.format('delivery_id', 'deliveries.discard')} IS NULL"
    f" AND {_AUDITED.format('subscription_id', 'subscription.close')} IS NOT NULL"
)
_HELD = "state IN ('LEASED', 'PENDING') AND spent > 0 AND consumer_id IS NULL"
_REPORTED = "(cause <=> 'discarded')"
_UNFILLED = (
    "(state = 'DISCARDED' AND discarded_at IS NULL AND NOT (missed_at <=> updated_at))"
    f" OR ({_HELD} AND held_epoch IS NULL) OR discard_reported <> {_REPORTED}"
)
_FILL = f"""
    UPDATE {_DELIVERIES} AS d FORCE INDEX (PRIMARY) SET
        held_epoch = IF({_HELD}, epoch, held_epoch),
        missed_at = IF(state = 'DISCARDED' AND {_MISSED}, updated_at, NULL),
        discarded_at = IF(state = 'DISCARDED' AND NOT ({_MISSED}), updated_at, NULL),
        discard_reported = {_REPORTED}
    WHERE delivery_no IN %s
"""


def upgrade() -> None:
    """Repeating this only changes what is left."""
    after, count = 0, PAGE
    while count == PAGE:
        count, end, unfilled = _run(
            "SELECT COUNT(*), MAX(delivery_no), MAX(is_unfilled) FROM"
            f" (SELECT delivery_no, {_UNFILLED} AS is_unfilled FROM {_DELIVERIES} FORCE INDEX (PRIMARY)"
            " WHERE delivery_no > %s ORDER BY delivery_no LIMIT %s) AS page",
            (after, PAGE),
        ).one()
        if unfilled:
            _fill(after, end)
        _run("COMMIT")
        after = end


def _fill(after: int, end: int) -> None:
    chosen = f"SELECT delivery_no FROM {_DELIVERIES} FORCE INDEX (PRIMARY) WHERE"
    rows = _run(f"{chosen} delivery_no > %s AND delivery_no <= %s AND ({_UNFILLED})", (after, end))
    if numbers := tuple(rows.scalars()):
        # First, because the UPDATE would not see the audit of a discard for which it has waited.
        _run(f"{chosen} delivery_no IN %s ORDER BY delivery_no FOR UPDATE", (numbers,))
        _run(_FILL, (numbers,))


def _run(statement: str, values: tuple[Any, ...] | None = None) -> Any:
    return op.get_bind().exec_driver_sql(statement, values)

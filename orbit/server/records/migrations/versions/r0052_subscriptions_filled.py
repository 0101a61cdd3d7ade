"""Fill in the closings and the gaps of subscriptions from their audit, in one transaction for each subscription."""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

import json
from datetime import datetime
from typing import Any

from alembic import op

from orbit.server.records.layout import table_name

revision = "0052"
down_revision = "0051"

_SUBSCRIPTIONS = table_name("subscriptions")
_GAPS = table_name("subscription_gaps")
_KINDS = {"subscription.reopen": "CLOSED", "subscription.continue": "REPLACED"}


def upgrade() -> None:
    """Repeating this changes nothing."""
    for (subscription_id,) in _run(f"SELECT subscription_id FROM {_SUBSCRIPTIONS}").all():
        # Nodes hold this lock while they write the entries that are read next.
        _run(f"SELECT 1 FROM {_SUBSCRIPTIONS} WHERE subscription_id = %s FOR UPDATE", (subscription_id,))
        entries = _run(
            f"SELECT audit_no, action, at, details FROM {table_name('audit')} FORCE INDEX (ix_audit_object)"
            " WHERE object_id = %s ORDER BY audit_no",
            (subscription_id,),
        )
        changes = [(number, action, at, json.loads(details)) for number, action, at, details in entries]
        _fill_closing(subscription_id, changes)
        _fill_gaps(subscription_id, changes)
        _run("COMMIT")


def _fill_closing(subscription_id: str, changes: list[tuple[int, str, datetime, Any]]) -> None:
    closings = [(at, details) for _, action, at, details in changes if action == "subscription.close"]
    at, details = closings[-1] if closings else (None, {})
    # A node that did not know closed subscriptions could resume one.
    _run(
        f"UPDATE {_SUBSCRIPTIONS} SET enabled = 0, closed_at = COALESCE(%s, created_at), closed_key = %s,"
        " unfinished_since = %s WHERE subscription_id = %s AND attempt_budget = 0",
        (at, details.get("operation_key"), _time(details.get("open_since")), subscription_id),
    )
    _run(
        f"UPDATE {_SUBSCRIPTIONS} SET closed_at = NULL, closed_key = NULL, unfinished_since = NULL"
        " WHERE subscription_id = %s AND attempt_budget > 0",
        (subscription_id,),
    )


def _fill_gaps(subscription_id: str, changes: list[tuple[int, str, datetime, Any]]) -> None:
    # Loading a dump from before this table leaves its rows, although their history is gone.
    _run(f"DELETE FROM {_GAPS} WHERE subscription_id = %s AND kind <> 'EARLIER'", (subscription_id,))
    for number, action, at, details in changes:
        if action in _KINDS:
            _run(
                f"INSERT INTO {_GAPS} (subscription_id, number, kind, missed_since, missed_until, closed_id)"
                " VALUES (%s, %s, %s, %s, %s, %s)",
                (subscription_id, number, _KINDS[action], _time(details["since"]), at, details.get("closed_id")),
            )
        elif action == "subscription.end_gap":
            _run(
                f"UPDATE {_GAPS} SET ended_at = %s, ending = %s"
                " WHERE subscription_id = %s AND number <= %s AND kind <> 'EARLIER' AND ended_at IS NULL",
                (at, details.get("ending"), subscription_id, details["gap"]),
            )


def _time(text: str | None) -> datetime | None:
    return None if text is None else datetime.fromisoformat(text).replace(tzinfo=None)


def _run(statement: str, values: tuple[Any, ...] | None = None) -> Any:
    return op.get_bind().exec_driver_sql(statement, values)

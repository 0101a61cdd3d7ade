"""The forms in which 0.13.0 stores facts that now have a column, for as long as its nodes run beside ours.

| fact                                     | 0.13.0's form                                                       |
| ---------------------------------------- | ------------------------------------------------------------------- |
| `subscriptions.closed_at`                | `attempt_budget = 0`                                                |
| `closed_key`, `unfinished_since`         | the details of the closing in the audit                             |
| `subscription_gaps`                      | entries of the subscription's audit, whose numbers are the gaps'    |
| `deliveries.held_epoch`                  | released with a delay, but by no consumer                           |
| `deliveries.missed_at`, `discarded_at`   | DISCARDED, without or with an entry in the delivery's audit         |
| `deliveries.discard_reported`            | the cause "discarded", which its receivers also send and read       |

We write both forms. 0.13.0 only writes its own, at any time, and leaves our columns as they were. So its changes are
adopted whenever a fact is read. A pass in the background would be too late for the next decision.

To delete this module, run the revisions 0052 and 0053 once more, and let its callers read the columns alone.
"""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from sqlalchemy import func, literal_column

from orbit.mysql.statement import Statement
from orbit.protocol.json.values import format_time, parse_time
from orbit.server.decide.gap import CLOSE, CONTINUE, DISCARD, END_GAP, REOPEN, Gap, GapKind, LastClosing, of_closings
from orbit.server.records.tables import audit, subscriptions

if TYPE_CHECKING:
    from collections.abc import Sequence
    from datetime import datetime

    from orbit.mysql.transaction import Transaction
    from orbit.protocol.json import strict

_AUDIT_OF: Final = f"FROM {audit} FORCE INDEX (ix_audit_object) WHERE object_id ="
_DISCARDED: Final = "discarded"

# Subscriptions. 0.13.0 closes and reopens one by its budget, so that is right if it differs from `closed_at`.
OPEN: Final = "SIGN(s.attempt_budget) = 1"
CLOSED: Final = "SIGN(s.attempt_budget) = 0"
IS_OPEN: Final = func.sign(subscriptions.c.attempt_budget) == literal_column("1")
SET_CLOSED: Final = "window_size = 0, attempt_budget = 0"

_CHANGES: Final = Statement(
    f"SELECT audit_no, action, at, details {_AUDIT_OF} %s"
    f" AND action IN ('{CLOSE}', '{REOPEN}', '{CONTINUE}', '{END_GAP}') ORDER BY audit_no DESC LIMIT 1000",
    ("subscription_id",),
)
_KINDS: Final = {REOPEN: GapKind.CLOSED, CONTINUE: GapKind.REPLACED}


class _Change(NamedTuple):
    number: int
    action: str
    at: datetime
    details: dict[str, Any]


def adopt_closed(stored: LastClosing | None, attempt_budget: int, created_at: datetime) -> LastClosing | None:
    """Correct whether a subscription is closed. Only `adopt_closing` finds out when."""
    return None if attempt_budget else stored or LastClosing(created_at)


async def adopt_closing(tx: Transaction, subscription_id: str, stored: LastClosing) -> LastClosing:
    """Return the last closing of a closed subscription."""
    audited = next((change for change in await _read_changes(tx, subscription_id) if change.action == CLOSE), None)
    if audited is None or audited.at <= stored.at:
        return stored
    since = audited.details.get("open_since")
    return LastClosing(audited.at, audited.details.get("operation_key"), _time(since) if since else None)


def closing_details(closed_key: str | None, unfinished_since: datetime | None) -> dict[str, strict.Value]:
    """Return what the audit of a closing must have. Write it before `closed_at`, or it counts as a later one."""
    open_since = None if unfinished_since is None else format_time(unfinished_since)
    return {"operation_key": closed_key, "open_since": open_since}


async def adopt_gaps(tx: Transaction, subscription_id: str, stored: Sequence[Gap]) -> list[Gap]:
    """Return a subscription's gaps, with those that 0.13.0 has begun or ended."""
    gaps = {gap.number: gap for gap in stored}
    for number, action, at, details in reversed(await _read_changes(tx, subscription_id)):
        if action in _KINDS:
            gaps.setdefault(number, Gap(number, _KINDS[action], _time(details["since"]), at, details.get("closed_id")))
        elif action == END_GAP:
            unended = [gap for gap in of_closings(list(gaps.values())) if gap.ended_at is None]
            ended = [gap for gap in unended if gap.number <= details["gap"]]
            gaps |= {gap.number: gap._replace(ended_at=at) for gap in ended}
    return list(gaps.values())


def gap_details(since: datetime, closed_id: str | None) -> dict[str, str]:
    """Return what the audit of a new gap must have."""
    return {"since": format_time(since)} | ({} if closed_id is None else {"closed_id": closed_id})


async def read_gap_number(tx: Transaction, subscription_id: str) -> int:
    """Return the number for the gap whose audit was just written. A consumer may end it at a node of 0.13.0."""
    return (await _read_changes(tx, subscription_id))[0].number


def ending_details(number: int) -> dict[str, strict.Value]:
    """Return what the audit must have when the gaps up to this number end."""
    return {"gap": number}


async def _read_changes(tx: Transaction, subscription_id: str) -> list[_Change]:
    """Return the newest first."""
    rows = await tx.fetch(_CHANGES, {"subscription_id": subscription_id})
    return [_Change(number, action, at, json.loads(details)) for number, action, at, details in rows]


def _time(text: str) -> datetime:
    return parse_time(text, "since").replace(tzinfo=None)


# Deliveries. The conditions are for the table with the name `d`.
def was_held(d: str) -> str:
    """Return the condition for an unfinished delivery without a `held_epoch`."""
    return f"{d}.spent > 0 AND {d}.consumer_id IS NULL"


def was_missed(d: str) -> str:
    """Return the condition for a DISCARDED delivery without `discarded_at`.

    When 0.13.0 discards a missed one for a person, it leaves `missed_at`, but changes `updated_at`.
    """
    return (
        f"IF({d}.missed_at <=> {d}.updated_at, 1,"
        f" (SELECT 1 {_AUDIT_OF} {d}.delivery_id AND action = '{DISCARD}' LIMIT 1) IS NULL"
        f" AND (SELECT 1 {_AUDIT_OF} {d}.subscription_id AND action = '{CLOSE}' LIMIT 1) IS NOT NULL)"
    )


def is_discard_reported(d: str) -> str:
    """Return the condition. 0.13.0 sets and replaces the cause alone, so that is right if the column differs."""
    return f"({d}.cause <=> '{_DISCARDED}')"


def in_both_forms(cause: str | None, *, discarded: bool) -> tuple[str | None, bool]:
    """Return the cause to store for a consumer's report, and whether it reports a discard."""
    return (_DISCARDED, True) if discarded or cause == _DISCARDED else (cause, False)

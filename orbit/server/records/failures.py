"""The SQL to count deliveries by the cause of their last failure, and to find those that wait for a retry."""
# ruff: noqa: S608 - only constants are put into the texts

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit.mysql.statement import Statement
from orbit.protocol.http.failures import FailureGroup, Failures
from orbit.protocol.json.values import format_time
from orbit.server.decide.delivery import Phase
from orbit.server.records.deliveries import CLOCK, is_held
from orbit.server.records.tables import deliveries
from orbit.server.records.unattended import read_unattended

if TYPE_CHECKING:
    from orbit.mysql.transaction import Transaction

COUNTED_MAX: Final = 50_000
CAUSES_MAX: Final = 100

_OF: Final = f"FROM {deliveries} AS d FORCE INDEX (ix_deliveries_phase) WHERE subscription_id = %s"
_EXPIRED: Final = f"phase = {Phase.EXPIRED}"

BY_CAUSE: Final = Statement(
    f"""
    SELECT /*+ MAX_EXECUTION_TIME(2000) */ cause, COUNT(*), SUM({_EXPIRED}), SUM(phase = {Phase.DELAYED}),
        SUM(phase = {Phase.DELAYED} AND is_held), is_discard,
        RIGHT(MIN(CONCAT({_EXPIRED}, LPAD(FLOOR(RAND() * 1000000000), 9, '0'), event_id, delivery_id)), 64)
    FROM (
        SELECT cause, phase, event_id, delivery_id, {is_held("d")} AS is_held, discard_reported AS is_discard
        {_OF} AND phase > {Phase.UNTRIED}
        ORDER BY phase, delivery_no LIMIT %s
    ) AS found
    GROUP BY cause, is_discard ORDER BY cause IS NOT NULL, COUNT(*) DESC, cause LIMIT %s
    """,
    ("subscription_id", "rows", "groups"),
)
"""For each cause: the number of deliveries, how many are expired, delayed and held, whether they are reported as
discarded, and the ids of a random one.

It is a random one so that a consumer that tests a cause with it does not always get the same event, which may fail for
a reason of its own. The deliveries without a cause come first, because they count towards the limit of `rows`.
"""

WAITING: Final = Statement(
    " UNION ALL ".join(
        f"(SELECT delivery_no, cause {_OF} AND phase = {phase} AND delivery_no > %s ORDER BY delivery_no LIMIT %s)"
        for phase in (Phase.DELAYED, Phase.DUE)
    )
    + " ORDER BY delivery_no LIMIT %s",
    (*("subscription_id", "after", "page") * 2, "page"),
)
"""A page of the deliveries that wait for a retry, without locks."""


async def read_failures(tx: Transaction, subscription_id: str) -> Failures:
    """Count a subscription's failures by cause. Raises the errors of `Transaction.fetch`."""
    rows = await tx.fetch(BY_CAUSE, {"subscription_id": subscription_id, "rows": COUNTED_MAX, "groups": CAUSES_MAX + 2})
    groups = [
        FailureGroup(
            cause=cause,
            waiting=count - int(expired),
            expired=int(expired),
            event_id=ids[:32],
            delivery_id=ids[32:],
            due=count - int(expired) - int(delayed),
            held=int(held),
            discarded=bool(is_discard),
        )
        for cause, count, expired, delayed, held, is_discard, ids in rows
        if cause is not None
    ]
    capped = len(groups) > CAUSES_MAX or sum(count for _, count, *_ in rows) == COUNTED_MAX
    ((now,),) = await tx.fetch(CLOCK)
    unattended = await read_unattended(tx, subscription_id, sum(int(expired) for _, _, expired, *_ in rows))
    return Failures(causes=groups[:CAUSES_MAX], capped=capped, now=format_time(now), unattended=unattended)

"""Count a subscription's failures by cause, and make the waiting ones due.

Each function raises ApiError NOT_FOUND or PERMISSION_DENIED if the caller cannot reach the subscription, and is safe to
cancel and to repeat. Database errors are raised unchanged.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from msgspec import UNSET
from msgspec.structs import replace

from orbit.protocol.events.delays import parse_cause
from orbit.protocol.http.failures import Failures, FailuresRetried, RetryFailures
from orbit.server.records import failures as sql
from orbit.server.records.deliveries import RETRY, RETRY_WITH_CAUSE
from orbit.server.services.events.subscriptions import load
from orbit.server.wake import subscription_key

if TYPE_CHECKING:
    from orbit.mysql.transaction import Transaction
    from orbit.server.platform import Platform
    from orbit.server.services.caller import Caller

PAGE: Final = 1_000
"""One request looks at so many waiting deliveries, so that its transaction is short however many there are."""


async def count(platform: Platform, caller: Caller, subscription_id: str) -> Failures:
    """Return the unfinished deliveries that have a cause, by cause."""

    async def work(tx: Transaction) -> Failures:
        subscription = await load(tx, caller, subscription_id)
        failures = await sql.read_failures(tx, subscription_id)
        return failures if subscription.enabled else replace(failures, unattended=False)

    return await platform.read(work)


async def retry(platform: Platform, caller: Caller, subscription_id: str, request: RetryFailures) -> FailuresRetried:
    """Make one page of the waiting failures due, and return the attempts that their last failures used."""
    cause = None if request.cause is UNSET else parse_cause(request.cause, "cause")

    async def work(tx: Transaction) -> FailuresRetried:
        await load(tx, caller, subscription_id)
        rows = await tx.fetch(sql.WAITING, {"subscription_id": subscription_id, "after": request.after, "page": PAGE})
        retried = 0
        if numbers := [number for number, its in rows if its is not None and cause in {None, its}]:
            statement = RETRY_WITH_CAUSE if request.keep_cause else RETRY
            retried = (await tx.execute(statement, {"delivery_nos": numbers, "cause": cause})).rowcount
            platform.wake.after(tx, [subscription_key(subscription_id)])
        return FailuresRetried(retried=retried, next=rows[-1][0] if len(rows) == PAGE else UNSET)

    return await platform.write(work)

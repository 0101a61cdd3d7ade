"""Which deliveries show that receivers take results without storing them."""

from datetime import UTC, datetime, timedelta

import pytest

from orbit.protocol.json.values import format_time
from orbit.sdk import DeliveryRecord, DeliveryState
from receiver.core.observe.backlog import is_sent_in_vain

NOW = datetime(2026, 1, 1, tzinfo=UTC)
PENDING, LEASED = DeliveryState.PENDING, DeliveryState.LEASED

# The state, the leases, the attempts, and the age in seconds.
IN_VAIN = {
    "it is in its second attempt": (LEASED, 2, 2, 46),
    "it waits for a paused receiver after an attempt": (PENDING, 1, 1, 46),
    "no transaction can begin": (PENDING, 4, 0, 46),
    "no transaction can begin, and it is being tried": (LEASED, 4, 1, 46),
}
HEALTHY = {
    "a backlog": (PENDING, 0, 0, 3600),
    "the first lease after a downtime": (LEASED, 1, 1, 3600),
    "a restart after a kill": (LEASED, 2, 2, 31),
    "a drain": (PENDING, 1, 0, 3600),
    "two drains of a rolling deploy": (LEASED, 3, 1, 3600),
    "a short lock after a downtime": (LEASED, 2, 0, 3600),
    "a lock of half a minute": (LEASED, 4, 0, 40),
}


@pytest.mark.parametrize("case", [*IN_VAIN, *HEALTHY])
def test_only_a_delivery_that_keeps_coming_back_counts(case):
    state, epoch, attempts, age_s = (IN_VAIN | HEALTHY)[case]
    delivery = DeliveryRecord(
        delivery_id="d",
        subscription_id="s",
        event_id="e",
        state=state,
        attempts=attempts,
        attempt_budget=10,
        epoch=str(epoch),
        created_at=format_time(NOW - timedelta(seconds=age_s)),
        updated_at=format_time(NOW),
    )
    assert is_sent_in_vain(delivery, NOW) is (case in IN_VAIN)

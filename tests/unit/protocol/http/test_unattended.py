"""When a subscription's deliveries show that no consumer takes them."""

from datetime import UTC, datetime, timedelta

import pytest

from orbit.protocol.http.tasks import DeliveryState
from orbit.protocol.http.unattended import DeliveryTrace, is_unattended

NOW = datetime(2026, 1, 1, tzinfo=UTC)


def at(seconds: int) -> datetime:
    return NOW + timedelta(seconds=seconds)


def sent(state: str, updated: int, until: int | None = None, *, failed: bool = False) -> DeliveryTrace:
    return DeliveryTrace(DeliveryState(state), 1, 1, failed, at(updated), None if until is None else at(until))


OLD = sent("PENDING", -900)._replace(attempts=0, epoch=0)
NEW = OLD._replace(updated_at=at(-5))
CASES = {
    "nothing waits": ([], False),
    "a new result": ([NEW], False),
    "results keep coming": ([OLD, NEW], True),
    "a long backlog": ([OLD, sent("ACKED", -1)], False),
    "a restart": ([OLD, sent("PENDING", -20)._replace(attempts=0)], False),
    "a slow handler": ([OLD, sent("LEASED", -600, 10)], False),
    "a slow retry": ([OLD, sent("LEASED", -600, 10, failed=True)], False),
    "a backoff": ([sent("LEASED", -600, 600, failed=True)], False),
    "beside a backoff": ([OLD, sent("LEASED", -600, 600, failed=True)], True),
    "a backoff has just ended": ([sent("PENDING", -20, failed=True)], False),
    "nobody retries": ([sent("PENDING", -50, failed=True)], True),
    "35 s after a kill": ([OLD, sent("PENDING", -5)], False),
    "50 s after a kill": ([sent("PENDING", -20)], True),
    "killed with its node": ([sent("LEASED", -50, -20)], True),
}


@pytest.mark.parametrize(("deliveries", "expected"), CASES.values(), ids=CASES)
def test_traces(deliveries: list[DeliveryTrace], expected: bool) -> None:
    assert is_unattended(deliveries, at(-3600), NOW) is expected


def test_the_time_of_a_pause_does_not_count() -> None:
    assert not is_unattended([OLD], at(-5), NOW)

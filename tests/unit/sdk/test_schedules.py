"""What the SDK decides about schedules and delays without a platform."""

from __future__ import annotations

import inspect
from datetime import UTC, datetime
from typing import Any

import httpx
import pytest

from orbit.sdk import Credentials, InvalidRequest, Occurrence, OrbitClient, Secret

PLANNED = datetime(2026, 3, 29, 1, tzinfo=UTC)


def refusing(message: str) -> OrbitClient:
    body = {"code": "NOT_FOUND", "message": message, "request_id": "b" * 32}
    transport = httpx.MockTransport(lambda _: httpx.Response(404, json=body))
    return OrbitClient("http://127.0.0.1", Credentials(queue_id="a" * 32, token=Secret("x" * 20)), transport=transport)


def test_only_the_key_of_an_occurrence_is_read() -> None:
    assert Occurrence.from_key("a.b@2026-03-29T01:00:00Z") == Occurrence("a.b", PLANNED)
    for key in (None, "order-17", "me@example.org", "@2026-03-29T01:00:00Z", "a@2026-02-30T01:00:00Z"):
        assert Occurrence.from_key(key) is None


def test_a_template_has_the_options_and_defaults_of_a_submission() -> None:
    submit, schedule = (inspect.signature(one).parameters for one in (OrbitClient.submit, OrbitClient.schedule))
    assert {name for name, one in submit.items() if schedule.get(name) != one} == {"key", "not_before"}


@pytest.mark.parametrize(
    "given",
    [
        {"delay_s": -1},
        {"delay_s": float("nan")},
        {"delay_s": "60"},
        {"not_before": PLANNED.replace(tzinfo=None)},
        {"not_before": PLANNED, "delay_s": 1},
    ],
)
async def test_a_wrong_start_is_not_sent(given: dict[str, Any]) -> None:
    async with refusing("it was sent") as client:
        with pytest.raises(InvalidRequest, match=next(iter(given))):
            await client.submit("h", 1, **given)


@pytest.mark.parametrize("name", ["", "..", "a/pause", "a?b", "a\n", "n" * 65])
async def test_a_wrong_name_is_not_sent(name: str) -> None:
    async with refusing("it was sent") as client:
        with pytest.raises(InvalidRequest, match="name"):
            await client.delete_schedule(name)

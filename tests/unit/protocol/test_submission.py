"""What a submit may hold beyond its types, and when two submits are the same."""

from __future__ import annotations

import json
from typing import Any

import msgspec
import pytest

from orbit.protocol.errors import InvalidValue
from orbit.protocol.http import submission
from orbit.protocol.http.tasks import SubmitTask
from orbit.protocol.json import strict
from orbit.protocol.limits import Limits

QUEUE = "a" * 32


def submit(**given: Any) -> tuple[SubmitTask, strict.Value]:
    """A request and its parsed payload, as the web layer makes them from bytes."""
    payload = given.pop("payload", '{"a":1}')
    content = {"queue_id": QUEUE, "handler": "h", "handler_version": "1", "payload_version": "1", **given}
    text = json.dumps(content)[:-1] + f', "payload": {payload}}}'
    return msgspec.json.decode(text, type=SubmitTask), strict.parse(payload.encode(), max_bytes=2**20, max_depth=99)


@pytest.mark.parametrize(
    ("given", "path"),
    [
        ({"retry": {"initial_delay_ms": 2, "max_delay_ms": 1}}, "retry.max_delay_ms"),
        ({"latest_start_at": "2030-02-30T00:00:00Z"}, "latest_start_at"),
        ({"latest_start_at": "2030-01-01T24:00:00Z"}, "latest_start_at"),
        ({"payload": "[" * 29 + "]" * 29}, "payload"),
        ({"payload": f'"{"x" * 496 * 1024}"'}, "payload"),
        ({"payload": "1e10000"}, "payload"),
        ({"payload": "9" * 5001}, "payload"),
    ],
    ids=["delays", "date", "hour", "nesting", "size", "exponent", "digits"],
)
def test_rules_beyond_types_name_the_member(given: dict[str, Any], path: str) -> None:
    with pytest.raises(InvalidValue) as caught:
        submission.check(*submit(**given), Limits())
    assert caught.value.path == path


@pytest.mark.parametrize(
    "given",
    [
        {"retry": {"initial_delay_ms": 60_000}},
        {"task_timeout_ms": 500},
        {"task_timeout_ms": 500, "retry": {"attempt_timeout_ms": 86_400_000}},
        {"latest_start_at": "1970-01-01T00:00:00Z"},
        {"payload": "[" * 28 + "]" * 28},
        {"payload": f'"{"x" * (496 * 1024 - 2)}"'},
        {"payload": "1e-9999"},
        {"payload": "9" * 5000},
    ],
    ids=[
        "equal delays",
        "a short task",
        "attempt longer than task",
        "the past",
        "nesting",
        "size",
        "exponent",
        "digits",
    ],
)
def test_everything_up_to_the_bounds_is_a_task(given: dict[str, Any]) -> None:
    submission.check(*submit(**given), Limits())


def test_a_digest_is_that_of_the_canonical_content_with_its_defaults() -> None:
    # Digested with sha256sum, not by our code: digests are kept for ever, so this one must never change.
    # {"handler":"h","handler_version":"1","payload":{"a":1},"payload_version":"1","priority":0,"queue_id":"aaaaaaaa
    # aaaaaaaaaaaaaaaaaaaaaaaa","recovery_safety":"RECONCILE_ONLY","retry":{"attempt_timeout_ms":300000,
    # "initial_delay_ms":1000,"max_attempts":1,"max_delay_ms":60000},"task_timeout_ms":3600000}  without line breaks
    assert submission.digest(*submit()) == "4256c4a8c3e7dea426b4beff14362ea1b0fce7ed053d41c0a45336a5d5f691a1"


def test_a_digest_covers_what_is_optional_too() -> None:
    # The same, with "concurrency_key":"k" in first place and "latest_start_at":"2030-01-01T00:00:00.5Z" after
    # "handler_version".
    given = {"latest_start_at": "2030-01-01T00:00:00.500Z", "concurrency_key": "k"}
    assert submission.digest(*submit(**given)) == "c02ad1a39db62c85164c27ff9ec14c31c89f3d46080e163853436276bbe18d30"

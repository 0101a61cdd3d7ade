"""Operations that an earlier release stored can be repeated."""

import hashlib
import json

import msgspec

from orbit.protocol.http import submission
from orbit.protocol.http.tasks import CreateSubscription, EventType, SubmitTask
from orbit.protocol.json.values import new_id
from orbit.server.decide import subscription
from tests.support.database import admin


def released_digest(task):
    retry = {"max_attempts": 1, "initial_delay_ms": 1000, "max_delay_ms": 60_000, "attempt_timeout_ms": 300_000}
    defaults = {"recovery_safety": "RECONCILE_ONLY", "task_timeout_ms": 3_600_000, "priority": 0, "retry": retry}
    return hashlib.sha256(json.dumps(defaults | task, sort_keys=True, separators=(",", ":")).encode()).hexdigest()


def test_a_new_member_changes_the_digest_only_if_it_is_used():
    class Later(SubmitTask, frozen=True, kw_only=True):
        notes: dict[str, str] = msgspec.field(default_factory=dict)
        weight: int = 0

    task = {"queue_id": new_id(), "handler": "h", "handler_version": "1", "payload_version": "1", "payload": "x"}
    assert submission.digest(Later(**task), "x") == released_digest(task)
    assert submission.digest(Later(**task, weight=1), "x") != released_digest(task)


async def test_a_subscription_is_repeated_under_every_default(api):
    request = CreateSubscription(queue_id=api.queue_id, event_types=[EventType.CANCELLED])
    for name, defaults in subscription.DEFAULTS.items():
        assert getattr(request, name) == defaults[-1], "append the new default"
    for window, status in ((64, 200), (256, 200), (1000, 200), (7, 409)):
        key = new_id()
        assert (await api.subscribe(key, window=window)).status_code == 201
        assert (await api.subscribe(key)).status_code == status
        headers = {"Idempotency-Key": key, "User-Agent": "orbit-sdk"}
        by_sdk = await api.http.post("/v1/subscriptions", json=msgspec.to_builtins(request), headers=headers)
        assert by_sdk.status_code == status
        assert (await api.subscribe(key, window=64 if window == 256 else 256)).status_code == 409


async def test_a_timeout_below_the_minimum_is_only_accepted_in_a_repeat(api, platform_dsn):
    key, task = new_id(), api.task(task_timeout_ms=400, payload={})
    assert (await api.submit(key)).status_code < 300
    await admin.sql(
        platform_dsn, "UPDATE operations SET content_sha256 = %s WHERE operation_key = %s", released_digest(task), key
    )
    assert (await api.submit(key, **task)).status_code == 200
    assert (await api.submit(**task)).status_code == 400
    again, new = await api.submit_many((key, task), (new_id(), task))
    assert "error" not in again
    assert new["error"]["code"] == "INVALID_ARGUMENT"

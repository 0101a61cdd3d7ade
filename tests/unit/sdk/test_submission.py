"""The forms in which `submit` and `schedule` take their options."""

import enum
import json
from datetime import datetime, timedelta, timezone
from decimal import Decimal
from functools import partial

import httpx
import pytest

from orbit.protocol.json.values import Secret
from orbit.sdk import Credentials, HTTPError, InvalidRequest, OrbitClient, RecoverySafety, sync
from tests.unit.sdk.test_client import QUEUE

MINUTE = timedelta(minutes=1)


class Three:
    """An integer like those of numpy."""

    def __index__(self):
        return 3


@pytest.fixture(params=["submit", "schedule"])
def sent(request):
    """Returns the task that a call with some options sends."""
    bodies = []

    def refuse(asked):
        bodies.append(json.loads(asked.content))
        return httpx.Response(403, json={"code": "PERMISSION_DENIED", "message": "no", "request_id": QUEUE})

    def call(payload=0, **options):
        submits = request.param == "submit" or "not_before" in options
        method = client.submit if submits else partial(client.schedule, "nightly", every_s=MINUTE)
        with pytest.raises(HTTPError):
            method("charge", payload, **options)
        assert bodies[-1].get("every_ms", 60_000) == 60_000
        return bodies[-1].get("task", bodies[-1])

    credentials = Credentials(queue_id=QUEUE, token=Secret("token-of-sixteen-characters"))
    with sync.OrbitClient(
        lambda: OrbitClient("http://127.0.0.1", credentials, transport=httpx.MockTransport(refuse))
    ) as client:
        yield call


@pytest.mark.parametrize(
    ("values", "safety"),
    [
        ((True, 1, "True", "1", "yes", "y", "t", RecoverySafety.IDEMPOTENT), "IDEMPOTENT"),
        ((False, 0, None, "", "False", "0", "no", "n", "f", RecoverySafety.RECONCILE_ONLY), "RECONCILE_ONLY"),
    ],
)
def test_idempotent_counts_by_its_meaning(sent, values, safety):
    assert {sent(idempotent=value)["recovery_safety"] for value in values} == {safety}


@pytest.mark.parametrize("value", [60, 60.0, Decimal(60), MINUTE])
def test_a_duration_is_a_number_or_a_timedelta(sent, value):
    task = sent(timeout_s=value, attempt_timeout_s=value, delay_s=value, patience_s=value)
    assert {task["task_timeout_ms"], task["retry"]["attempt_timeout_ms"], task["delay_ms"]} == {60_000}


@pytest.mark.parametrize(
    ("options", "waits_ms"),
    [
        ({"retry_delay_s": None, "retry_max_delay_s": None}, (1_000, 60_000)),
        ({"retry_delay_s": 10, "retry_max_delay_s": 5 * MINUTE}, (10_000, 300_000)),
        ({"retry_delay_s": 2 * MINUTE}, (120_000, 120_000)),
        ({"retry_max_delay_s": 0.5}, (500, 500)),
        ({"retry_delay_s": 0}, (1, 60_000)),
    ],
)
def test_the_waits_between_attempts(sent, options, waits_ms):
    retry = sent(**options)["retry"]
    assert (retry["initial_delay_ms"], retry["max_delay_ms"]) == waits_ms


def test_waits_that_contradict_each_other_are_refused(sent):
    with pytest.raises(InvalidRequest, match=r"retry_max_delay_s: .*retry_delay_s"):
        sent(retry_delay_s=2, retry_max_delay_s=1)


@pytest.mark.parametrize(
    ("options", "timeout_s"),
    [
        ({"max_attempts": 100}, 3_600),
        ({"timeout_s": None}, 30 * 86_400),
        ({"attempt_timeout_s": 7_200}, 7_200),
        ({"attempt_timeout_s": None}, 86_400),
        ({"attempt_timeout_s": 7_200, "timeout_s": 3_600}, 3_600),
        ({"max_attempts": 3, "retry_delay_s": 5}, 3_600),
        ({"max_attempts": 3, "retry_delay_s": 3_600, "retry_max_delay_s": 5_000}, 3 * 300 + 3_600 + 5_000),
        ({"max_attempts": 100, "retry_delay_s": 86_400}, 30 * 86_400),
    ],
)
def test_the_time_of_a_task(sent, options, timeout_s):
    assert sent(**options)["task_timeout_ms"] == timeout_s * 1_000


def test_a_priority_can_be_a_member_of_an_enum(sent):
    assert sent(priority=enum.Enum("Priority", {"HIGH": 9}).HIGH)["priority"] == 9


def test_a_delay_of_none_is_no_delay(sent):
    assert "delay_ms" not in sent(delay_s=None)


def test_patience_can_be_endless_and_integers_can_be_of_other_classes(sent):
    task = sent(patience_s=float("inf"), priority=Three(), max_attempts=Three())
    assert (task["priority"], task["retry"]["max_attempts"]) == (3, 3)


@pytest.mark.parametrize(
    ("name", "values", "advice"),
    [
        ("idempotent", ["maybe", [False], print], "True or False"),
        ("timeout_s", ["60", 0, timedelta(days=31), float("nan"), float("inf"), 10**400], "number of seconds"),
        ("attempt_timeout_s", ["60", float("inf"), 1e308], "number of seconds"),
        ("retry_delay_s", ["60", -1, timedelta(days=2), [1, 5]], "number of seconds"),
        ("retry_max_delay_s", ["60", float("inf")], "number of seconds"),
        ("delay_s", ["60", -MINUTE, float("inf")], "number of seconds"),
        ("patience_s", ["60", None, float("nan")], "number of seconds"),
        ("max_attempts", ["3", 2.5, True, None], "an int"),
        ("priority", ["9"], "an int"),
        ("concurrency_key", [lambda payload: "a"], "str, not function"),
        ("not_before", [datetime.max.replace(tzinfo=timezone(-MINUTE))], "years"),
        ("payload", [[{}] * 200_000], "not exceed"),
    ],
)
def test_any_other_form_is_refused_with_the_one_that_works(sent, name, values, advice):
    for value in values:
        with pytest.raises(InvalidRequest, match=f"{name}: .*{advice}"):
            sent(**{name: value})

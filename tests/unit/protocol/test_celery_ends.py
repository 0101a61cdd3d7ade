"""How Orbit's pages and commands read the results that our result backend's workers report."""

import json

import pytest

from orbit.protocol import celery
from orbit.protocol.limits import Limits
from orbit.sdk.runner.handlers import Withdrawn
from orbit.sdk.usercode.results import text_of
from receiver.celery.tracer.run import continuation_fields
from receiver.flows.outcome import OutboxStep, TaskOutcome, build_result

TASK_ID = "1" * 32
WITH_STEP = TaskOutcome(steps=[OutboxStep("key", "next", '{"payload":"secret"}', "", 1)])


def result(end, **members):
    return text_of(build_result(end, TASK_ID, **members), Limits())


@pytest.mark.parametrize(
    ("members", "shown"),
    [
        ({"value": {"continued": True}}, {"continued": True}),
        ({"exception": "KeyError"}, {"exception": "KeyError"}),
        ({"continued": True}, None),
    ],
)
def test_only_the_value_or_the_failure_is_shown(members, shown):
    text = result(WITH_STEP, **members)
    assert (celery.has_end(text), json.loads(celery.without_end(text) or "null")) == (True, shown)


@pytest.mark.parametrize(
    ("text", "status"),
    [
        (result(WITH_STEP, continued=True), "RETRIED"),
        (result(TaskOutcome(), continued=True), "IGNORED"),
        (result(TaskOutcome(), **continuation_fields(Withdrawn("CELERY_REQUEUED"))), "REQUEUED"),
        (
            result(TaskOutcome(), **continuation_fields(Withdrawn("CELERY_REQUEUED", {"exception": "Reject"}))),
            "RETRIED",
        ),
        (result(TaskOutcome(), **continuation_fields(Withdrawn("CELERY_IGNORED"))), "IGNORED"),
        (result(WITH_STEP, value={"continued": True}), "SUCCEEDED"),
        ('{"continued":true}', "SUCCEEDED"),
    ],
)
def test_a_success_can_stand_for_a_retry(text, status):
    assert celery.status_of("SUCCEEDED", celery.continuation_in(text)) == status


def test_the_message_of_a_body_is_no_end():
    assert not celery.has_end(f'{{"$exactly_once":"{TASK_ID} celery-body","payload":{{}}}}')

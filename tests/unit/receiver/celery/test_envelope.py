"""A stored message lacks its defaults, and means the same to Celery."""

import pytest
from celery import Celery
from celery.app.task import Context
from kombu.utils import json

from receiver.celery.messages.envelope import with_defaults, without_defaults

pytestmark = pytest.mark.parametrize(
    "options",
    [
        {},
        {"countdown": 5, "retries": 1, "group_index": 0, "shadow": "", "chain": [{"task": "next"}]},
        {"args": [1, {"callbacks": None, "errbacks": None, "chain": None, "chord": None}], "kwargs": {"a": [1, {}]}},
    ],
)


@pytest.fixture
def message(options):
    sent = Celery(set_as_current=False).amqp.as_task_v2("id", "name", **options)
    return {"headers": sent.headers | {"own": None}, "body": json.dumps(sent.body), "content-type": "application/json"}


def request_of(message):
    args, kwargs, steps = json.loads(message["body"])
    return Context(message["headers"] | steps, args=args, kwargs=kwargs)


def test_a_worker_gets_the_message_that_was_sent(message):
    stored = without_defaults(message)
    assert len(json.dumps(stored)) < len(json.dumps(message))
    assert with_defaults(stored) == with_defaults(message) == message


def test_only_what_celery_takes_as_default_is_left_out(message):
    expected, request = vars(request_of(message)), request_of(without_defaults(message))
    assert {name: getattr(request, name) for name in expected} == expected

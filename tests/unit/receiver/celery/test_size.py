"""How large a message of Celery can be."""

import pytest
from celery import Celery

from orbit.sdk import InvalidRequest
from receiver.celery.messages.conversion import build_submission

MIB = 1024 * 1024
app = Celery("size", set_as_current=False)


def submit(body_bytes, header_bytes=0, property_bytes=0):
    headers, properties, _, _ = app.amqp.as_task_v2("an-id", "size.task", ["x" * 5000], {"name": "y" * 5000})
    message = {
        "body": "x" * body_bytes,
        "content-type": "application/json",
        "content-encoding": "utf-8",
        "headers": headers | {"own": "x" * header_bytes},
        "properties": properties | {"body_encoding": "utf-8", "own": "x" * property_bytes},
        "queue": "celery",
    }
    return build_submission(app, message)


@pytest.mark.parametrize("sizes", [(16 * MIB + 1,), (10, 20 * MIB), (10, 0, 20 * MIB), (6 * MIB, 6 * MIB, 6 * MIB)])
def test_the_limit_counts_the_whole_message(sizes):
    with pytest.raises(InvalidRequest, match=r"size\.task"):
        submit(*sizes)


@pytest.mark.parametrize("sizes", [(16 * MIB,), (10, 15 * MIB)])
def test_the_largest_body_has_room_for_ordinary_headers(sizes):
    assert len(submit(*sizes).payload) > sum(sizes)

"""The result backend's own kinds of task: which workers take them, which queue they count for, and their number."""

import pytest
from celery import Celery

from orbit.protocol.http.due import DueCount, DueTasks
from orbit.sdk import InvalidConfiguration
from receiver.app.metrics import count_waiting
from receiver.celery import app_of
from receiver.celery.messages.conversion import (
    ANNOUNCE_HANDLER,
    ANY_WORKER_VERSION,
    PAYLOAD_VERSION,
    backend_version_of,
)

LONGEST = "q" * 58
QUEUES = ("celery", "default", "mail", LONGEST, "队列")


def app_with(queues, backend="receiver.celery:Backend"):
    options = {"broker_transport": "receiver.celery:Transport", "task_queues": {name: {} for name in queues}}
    return app_of(Celery(set_as_current=False, backend=backend, **options))


@pytest.mark.parametrize("queue", QUEUES)
def test_a_worker_takes_the_announcements_of_its_queue_and_the_tasks_of_all_chords(queue):
    app = app_with(QUEUES)
    app.queues = queue
    taken = {one.handler_version for one in app.taken() if one.handler == ANNOUNCE_HANDLER}
    assert taken & {ANY_WORKER_VERSION, *map(backend_version_of, QUEUES)} == {
        ANY_WORKER_VERSION,
        backend_version_of(queue),
    }


async def test_an_announcement_counts_as_waiting_in_its_queue_and_a_chords_task_in_none():
    class Orbit:
        async def count_due_tasks(self):
            counts = {backend_version_of("mail"): 3, ANY_WORKER_VERSION: 5}
            kind = {"handler": ANNOUNCE_HANDLER, "payload_version": PAYLOAD_VERSION}
            return DueTasks(kinds=[DueCount(handler_version=one, count=counts[one], **kind) for one in counts])

    assert await count_waiting(Orbit(), app_with(["celery", "mail"])) == {"celery": 0, "mail": 3}


@pytest.mark.long
def test_too_many_queues_for_the_backend_are_named_as_the_cause():
    queues = ["celery", *(f"tenant{number}" for number in range(170))]
    assert app_with(queues, backend="cache+memory://").taken()
    with pytest.raises(InvalidConfiguration, match="1000 kinds of task; each of Celery's queues"):
        app_with(queues).taken()

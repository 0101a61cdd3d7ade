"""Which differences between a replayed task and Orbit's count."""

from types import SimpleNamespace

import pytest

from orbit.protocol.celery_names import DJANGO_TASK_HANDLER
from receiver.outbox.keys import has_same_arguments
from receiver.outbox.records.inserts import DIGEST_LABEL


def task(payload, handler="mail", digest=None):
    return SimpleNamespace(handler=handler, payload=payload.encode(), labels={DIGEST_LABEL: digest} if digest else {})


def enqueued(argument, at):
    return task(
        f'{{"task":"a.b","args":[{argument}],"kwargs":{{}},"run_after":"{at}","enqueued_at":"{at}"}}',
        DJANGO_TASK_HANDLER,
    )


@pytest.mark.parametrize(
    ("replayed", "first", "same"),
    [
        (task('{"a":1,"b":2}'), task('{"b": 2, "a": 1}'), True),
        (task('{"a":1}'), task('{"a":2}'), False),
        (task('{"id":1}', digest="x"), task('{"id":2}', digest="x"), True),
        (task('{"id":1}', digest="x"), task('{"id":2}', digest="y"), False),
        (enqueued(1, "today"), enqueued(1, "yesterday"), True),
        (enqueued(1, "today"), enqueued(2, "today"), False),
    ],
)
def test_only_arguments_count(replayed, first, same):
    assert has_same_arguments(replayed, first) is same

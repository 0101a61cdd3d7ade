"""For `manage.py shell`, beside a running `receiver work`: enqueue tasks, and print what becomes of them."""

import json
import time
from datetime import UTC, datetime, timedelta

from django.db import connection
from django.utils import timezone

from tests.support.django_tasks.jobs import work


def tell():
    soon = timezone.now() + timedelta(seconds=2)
    far = work.echo.using(run_after=datetime(9998, 1, 1, tzinfo=UTC)).enqueue()
    results = {
        "past": work.echo.using(run_after=datetime(1990, 1, 1, tzinfo=UTC), priority=-100).enqueue(1.0, a="中"),
        "soon": work.echo.using(run_after=soon, priority=100).enqueue(),
        "async": work.note.enqueue("x"),
        "failed": work.fail.enqueue("private argument of a task"),
        "again": work.succeed_at.using(backend="again").enqueue(2),
        "hung": work.hang.using(backend="short").enqueue(),
    }
    deadline = time.monotonic() + 100
    for result in results.values():
        while not result.is_finished:
            assert time.monotonic() < deadline, result
            time.sleep(0.05)
            result.refresh()
    assert results["soon"].started_at >= soon
    told = {
        name: one.errors[0].exception_class_path if one.errors else one.return_value for name, one in results.items()
    }
    told["again"] = results["again"].attempts
    far.refresh()
    with connection.cursor() as cursor:
        cursor.execute("SELECT state FROM receiver_outbox WHERE operation_key = %s", [far.id])
        told["far"] = [far.status, *cursor.fetchone()]
    print(json.dumps(told))

"""A restore has removed a Celery task's message from the outbox, while a separate Orbit still has the task."""

from asyncio import to_thread

import pytest

from receiver.celery import app_of
from receiver.celery.messages import large
from receiver.celery.messages.conversion import build_announcement
from receiver.core.context.origin import ORIGIN, Origin
from receiver.outbox.records.inserts import DIGEST_LABEL
from receiver.testing import apply, make_event, run_tasks
from tests.support.receiver.celery_apps import flow_jobs as flows


@pytest.mark.parametrize(
    ("end", "state"),
    [
        ({"state": "NEEDS_REVIEW", "error_code": "LEASE_EXPIRED"}, "FAILURE"),
        ({"result": "by hand"}, "SUCCESS"),
    ],
)
async def test_an_end_that_no_worker_has_reported_still_reaches_celery(shop, monkeypatch, end, state):
    monkeypatch.setenv("ORBIT_RECEIVER_DSN", shop.dsn)
    await run_tasks(flows.app, dsn=shop.dsn)
    event = make_event(**end, handler=flows.echo.name, key="lost", labels={"id": "lost"})

    assert await apply(app_of(flows.app), event, dsn=shop.dsn) == "applied"

    await run_tasks(flows.app, dsn=shop.dsn)
    assert await to_thread(lambda: flows.app.AsyncResult("lost").state) == state


def test_a_replay_without_the_message_counts_as_the_same_announcement():
    def digest_of(message):
        token = ORIGIN.set(Origin("flows.echo", "event"))
        try:
            return build_announcement(message, state="NEEDS_REVIEW", key="lost").options["labels"][DIGEST_LABEL]
        finally:
            ORIGIN.reset(token)

    lost = large.placeholder_message({"headers": {"task": "flows.echo", "id": "lost"}, "queue": "celery"})
    whole = lost | {"body": "[[1], {}, {}]", "content-type": "application/json", "content-encoding": "utf-8"}
    assert digest_of(lost) == digest_of(whole)

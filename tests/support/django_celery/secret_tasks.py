"""A task that passes its argument on after its COMMIT. Only the tests that need it import it."""

from django.db import transaction

from tests.support.django_celery.tasks import app, enqueued, note


@app.task(name="passing_on", exactly_once=True)
def passing_on(password):
    note.delay_on_commit(password)
    transaction.on_commit(lambda: enqueued.enqueue(f"{password}!"))

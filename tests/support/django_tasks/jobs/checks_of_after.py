"""The site's tests of the option `after`, which `manage.py test` runs."""
# ruff: noqa: PT009, PT027 - these tests run without pytest

from django.db import transaction
from django.test import TestCase, TransactionTestCase

from orbit.sdk import InvalidRequest
from receiver.django import app, outbox
from receiver.testing import run_tasks_sync, submitted_sync
from tests.support.django_tasks.jobs import work
from tests.support.django_tasks.jobs.models import Note


@app.task("after.load")
def load(word: str) -> str:
    return word.upper()


@load.on_success
def loaded(_tx, _event, word):
    Note.objects.create(text=word)


@app.task("after.report")
def report(key: str) -> list:
    return [load.result(key).result, Note.objects.count()]


@app.task("after.begin", exactly_once=True)
def begin():
    key = load.submit("b")
    report.submit(key, key="of-body", after=[key])


class InTransaction(TestCase):
    def test_a_blocked_task_is_listed_and_an_unknown_key_is_refused(self):
        key = load.submit("a", key="100%s")
        with self.assertRaisesRegex(InvalidRequest, "nobody"):
            report.submit(key, after=[key, "nobody"])
        report.submit(key, key="last", after=[key])
        self.assertEqual([one.payload for one in submitted_sync()], ["a", key])
        self.assertEqual(report.result("last").state, "PENDING")


class Committed(TransactionTestCase):
    def test_a_task_waits_for_members_of_any_kind(self):
        with transaction.atomic():
            keys = [load.submit("a"), work.note.enqueue("by django.tasks").id]
            report.submit(keys[0], key="last", after=keys, priority=9)
            outbox.submit(report.name, keys[0], key="plain", version="v9", after=["last"])
        run_tasks_sync(app)
        self.assertEqual([report.result(key).result for key in ("last", "plain")], [["A", 2]] * 2)

    def test_a_body_submits_a_join(self):
        with transaction.atomic():
            begin.submit()
        run_tasks_sync(app)
        self.assertEqual(report.result("of-body").result, ["B", 1])

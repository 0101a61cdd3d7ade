"""The site's own tests of its tasks."""

from asgiref.sync import sync_to_async
from django.db import transaction
from django.db.transaction import TransactionManagementError
from django.test import TransactionTestCase

from receiver.django import app
from receiver.testing import run_tasks, run_tasks_sync
from tests.support.django_site.jobs.tasks import broken, count
from tests.support.django_site.shop.models import Thing


def submit(task, key):
    with transaction.atomic():
        Thing.objects.create(name="order")
        task.submit(key=key)


class Flow(TransactionTestCase):
    def test_from_the_transaction_to_a_chained_result(self):
        submit(count, "first")
        run_tasks_sync(app)
        self.assertEqual(dict(Thing.objects.filter(flag=True).values_list("name", "count")), {"first": 1, "second": 1})

    async def test_the_failure_path_in_an_async_test(self):
        await sync_to_async(submit)(broken, "broken")
        await run_tasks(app, raise_errors=False)
        self.assertTrue(await Thing.objects.filter(name="NEEDS_REVIEW").aexists())

    def test_submit_needs_a_transaction(self):
        with self.assertRaises(TransactionManagementError):
            count.submit(key="alone")

    def test_a_task_without_a_key_runs_each_time_and_a_known_key_once(self):
        with transaction.atomic():
            keys = [count.submit(), count.submit()]
            self.assertEqual(count.submit(key=keys[0], max_attempts=3), keys[0])
        self.assertEqual(count.result(keys[0]).state, "PENDING")
        self.assertEqual([one.key for one in run_tasks_sync(app)], keys)
        self.assertEqual([(one.state, one.result) for one in map(count.result, keys)], [("SUCCEEDED", 0)] * 2)
        self.assertIsNone(broken.result(keys[0]))

    def test_a_cancellation_commits_with_its_block(self):
        for key in ("kept", "dropped"):
            with transaction.atomic():
                count.submit(key=key)
            with transaction.atomic():
                count.cancel(key)
                transaction.set_rollback(key == "kept")
        self.assertEqual([one.state for one in run_tasks_sync(app)], ["SUCCEEDED", "CANCELLED"])

    async def test_async_code_reads_a_result(self):
        await sync_to_async(submit)(broken, "broken")
        await run_tasks(app, raise_errors=False)
        self.assertEqual((await broken.aresult("broken")).state, "NEEDS_REVIEW")

"""The site's own tests, which `manage.py test` runs."""
# ruff: noqa: PT009, PT027 - these tests run without pytest

import logging
import os
from datetime import UTC, datetime, timedelta
from unittest import mock

from django.db import connection, transaction
from django.db.models.signals import post_save
from django.test import TransactionTestCase, override_settings
from django.utils import timezone
from django.utils.functional import lazystr

from orbit.protocol.json.values import new_id
from orbit.sdk import InvalidRequest, WorkerFailure
from receiver import Router
from receiver.django import app, outbox, task_results
from receiver.django.tasks import Aborted, Backend, OutcomeUnknown
from receiver.testing import apply_sync, make_event, run_tasks_sync, submitted_sync
from tests.support.django_tasks.jobs import work
from tests.support.django_tasks.jobs.api import (
    InvalidTask,
    InvalidTaskBackend,
    TaskResultDoesNotExist,
    default_task_backend,
    signals,
    task,
    task_backends,
)
from tests.support.django_tasks.jobs.backend import Own
from tests.support.django_tasks.jobs.models import Note

# Without a handler, Python would print the backport's record of each failed task, and one of them has 800 kB.
logging.getLogger("django_tasks").addHandler(logging.NullHandler())


def ran(result):
    run_tasks_sync(app, raise_errors=False)
    result.refresh()
    return result


def backend_with(options):
    return type(task_backends)({"x": {"BACKEND": "receiver.django.tasks.Backend", "OPTIONS": options}})["x"]


def execute(text, *values, **named):
    with connection.cursor() as cursor:
        cursor.execute(text, named or values)
        return [dict(zip([one[0] for one in cursor.description], row, strict=True)) for row in cursor.fetchall()]


class Queues(TransactionTestCase):
    def test_each_queue_has_its_stored_version_and_its_results(self):
        versions = {
            ("default", "default"): "v1",
            ("default", lazystr("mail")): "queue.mail",
            ("named", "邮件"): "queue-3d708e8e8b1f924747b5c85cf4c1342a",
            ("named", "a,b"): "v1",
            ("any", "unlisted"): "v1",
        }
        for (backend, queue_name), version in versions.items():
            result = work.echo.using(backend=backend, queue_name=queue_name).enqueue(1)
            (row,) = [one for one in submitted_sync() if one.key == result.id]
            self.assertEqual(row.task.handler_version, version)
            self.assertEqual(ran(result).return_value, [[1], {}])

    def test_a_task_that_a_release_has_stored_for_another_queue_still_runs(self):
        result = work.echo.using(queue_name="mail").enqueue(1)
        execute("""UPDATE receiver_outbox SET request = REPLACE(request, '"queue.mail"', '"v1"')""")
        self.assertEqual(submitted_sync()[0].task.handler_version, "v1")
        self.assertEqual((ran(result).return_value, result.task.queue_name), ([[1], {}], "mail"))

    def test_retry_on_gives_only_its_exceptions_further_attempts(self):
        again = work.succeed_at.using(backend="declared").enqueue(2)
        self.assertEqual(submitted_sync()[0].task.retry.initial_delay_ms, 7_000)
        self.assertEqual((ran(again).status, again.attempts), ("SUCCESSFUL", 2))
        self.assertEqual(ran(work.fail.using(backend="declared").enqueue("no")).attempts, 1)
        with self.assertRaisesRegex(InvalidTaskBackend, "retry_on"):
            backend_with({"retry_on": "builtins.OSError"})


class Enqueueing(TransactionTestCase):
    def test_the_key_of_a_long_attempt_that_a_release_has_stored_stays_the_same_task(self):
        with transaction.atomic():
            outbox.submit("long", 1, key="a", attempt_timeout_s=7_200, timeout_s=3_600)
            outbox.submit("long", 1, key="a", attempt_timeout_s=7_200)
        self.assertEqual([one.task.task_timeout_ms for one in submitted_sync()], [3_600_000])

    def test_a_rollback_takes_the_task_back(self):
        with transaction.atomic():
            result = work.echo.enqueue()
            self.assertEqual(work.echo.get_result(result.id), result)
            transaction.set_rollback(True)
        self.assertRaises(TaskResultDoesNotExist, result.refresh)

    def test_a_refused_task_leaves_the_transaction_usable(self):
        with transaction.atomic():
            self.assertRaises(InvalidRequest, work.echo.enqueue, float("nan"))
            self.assertRaises(TypeError, work.echo.enqueue, object())
            work.echo.enqueue()
        self.assertEqual(len(submitted_sync()), 1)

    async def test_async_code_enqueues_and_reads(self):
        result = await work.echo.aenqueue(1)
        self.assertEqual(await work.echo.aget_result(result.id), result)

    def test_a_function_for_a_result_enqueues_in_its_transaction(self):
        results = Router()

        @results.on("plain")
        def plain(tx, event):
            work.echo.enqueue(event.key).refresh()
            assert event.key == "kept"

        @results.on("async")
        async def later(tx, event):
            await work.echo.aenqueue(event.key)
            assert event.key == "kept"

        for handler in ("plain", "async"):
            self.assertRaises(AssertionError, apply_sync, results, make_event(handler=handler, key="undone"))
            apply_sync(results, make_event(handler=handler, key="kept"))
        self.assertEqual([one.payload["args"] for one in submitted_sync()], [["kept"], ["kept"]])

    def test_a_replay_enqueues_the_same_tasks_from_a_signal_and_from_on_commit(self):
        def saved(instance, **_):
            ids.append(work.echo.enqueue(instance.pk).id)
            transaction.on_commit(lambda: ids.append(work.echo.enqueue("committed").id))

        def store(tx, event):
            Note.objects.create(text=new_id())

        ids, events = [], [make_event(), make_event()]
        post_save.connect(saved, Note)
        self.addCleanup(post_save.disconnect, saved, Note)
        for _ in range(2):
            for event in events:
                self.assertEqual(apply_sync(store, event), "applied")
            with connection.cursor() as cursor:
                cursor.execute("DELETE FROM receiver_inbox")
                cursor.execute("DELETE FROM receiver_task_views")
        self.assertEqual(ids[4:], ids[:4])
        self.assertEqual(sorted(one.key for one in submitted_sync()), sorted(ids[:4]))

    def test_a_batch_function_cannot_enqueue_because_a_replay_would_do_it_again(self):
        results = Router()
        results.on("many", batch=True)(lambda tx, events: work.echo.enqueue())
        with self.assertRaisesRegex(InvalidRequest, "work.echo"):
            apply_sync(results, make_event(handler="many"))
        self.assertEqual(submitted_sync(), [])

    def test_priorities_keep_their_order(self):
        for priority in (-100, -76, -75, -25, -1, 0, 1, 20, 21, 81, 100):
            work.echo.using(priority=priority).enqueue()
        self.assertEqual([one.task.priority for one in submitted_sync()], [0, 0, 1, 3, 3, 4, 5, 5, 6, 9, 9])

    def test_the_options_are_those_of_the_alias(self):
        work.echo.using(queue_name="mail").enqueue()
        work.echo.using(backend="again").enqueue()
        first, second = (one.task for one in submitted_sync())
        self.assertEqual(first.labels, {"task": work.echo.module_path, "queue_name": "mail"})
        self.assertEqual((first.task_timeout_ms, first.retry.attempt_timeout_ms), (30 * 86_400_000, 86_400_000))
        self.assertEqual((second.retry.max_attempts, second.labels["team"]), (3, "a"))

    @override_settings(USE_TZ=False, TIME_ZONE="Asia/Shanghai")
    def test_naive_times_are_in_the_zone_of_the_settings(self):
        start = datetime.fromisoformat("2040-01-01T08:00")
        result = work.echo.using(run_after=start).enqueue()
        self.assertEqual(datetime.fromisoformat(submitted_sync()[0].task.not_before), datetime(2040, 1, 1, tzinfo=UTC))
        self.assertLessEqual(ran(result).enqueued_at, result.finished_at)
        self.assertEqual(work.echo.get_result(result.id).task.run_after, start)

    def test_a_task_that_no_worker_could_import_is_refused(self):
        self.assertRaisesMessage(InvalidTask, "work.plain is not a Task", task(work.plain).enqueue)

    def test_wrong_options_are_named(self):
        self.assertRaisesMessage(InvalidTaskBackend, "'delay_s'", backend_with, {"delay_s": 1})
        self.assertRaisesMessage(InvalidTaskBackend, "idempotent", backend_with, {"idempotent": "no"})
        self.assertIn("max_attempts", Backend("x", {"OPTIONS": {"max_attempts": 0}}).check()[0].msg)
        self.assertEqual(task_backends["again"].check(), [])
        self.assertEqual(Backend("x", {"OPTIONS": None}).check(), [])
        self.assertEqual(Backend("x", {"OPTIONS": {"labels": dict.fromkeys("abcdef", "x")}}).check(), [])
        seven = {"labels": dict.fromkeys("abcdefg", "x")}
        self.assertRaisesMessage(InvalidTaskBackend, "at most 6", backend_with, seven)


class Running(TransactionTestCase):
    def test_values_arrive_unchanged(self):
        values = [1.0, 0.1, 10**30, "中文😀", None, {"a": [True]}]
        result = ran(work.echo.enqueue(*values, name=(1, 2)))
        self.assertEqual(repr(result.return_value), repr([values, {"name": [1, 2]}]))
        self.assertTrue(result.enqueued_at <= result.started_at <= result.finished_at)
        self.assertEqual((result.attempts, result.errors), (1, []))

    def test_a_task_enqueues_an_async_one(self):
        self.assertEqual(work.note.get_result(ran(work.chain.enqueue()).return_value).return_value, 1)

    def test_an_exception_reaches_the_test_as_the_cause(self):
        work.fail.enqueue("no stock")
        with self.assertRaises(WorkerFailure) as caught:
            run_tasks_sync(app)
        self.assertEqual(repr(caught.exception.__cause__), "ValueError('no stock')")

    def test_an_exception_fails_the_task_however_long_its_text_is(self):
        result = ran(work.fail.enqueue("no stock", 100_000))
        self.assertEqual((result.status, result.errors[0].exception_class), ("FAILED", ValueError))
        self.assertIn("ValueError: no stock", result.errors[0].traceback)

    def test_a_value_that_cannot_be_stored_fails_the_task(self):
        for kind, expected in (("object", TypeError), ("nan", ValueError), ("large", ValueError)):
            self.assertIs(ran(work.unfit.enqueue(kind)).errors[0].exception_class, expected)

    def test_only_an_idempotent_task_is_repeated_after_an_exception(self):
        result = ran(work.succeed_at.using(backend="again").enqueue(3))
        self.assertEqual((result.return_value, result.attempts), ([result.id, "RUNNING", 3], 3))
        result = ran(work.succeed_at.using(backend="once").enqueue(3))
        self.assertEqual((result.status, result.attempts), ("FAILED", 1))

    def test_a_task_can_ask_for_another_attempt(self):
        self.assertEqual(ran(work.succeed_at.using(backend="once").enqueue(2, ask=True)).status, "SUCCESSFUL")

    def test_signals_are_sent_and_a_worker_survives_their_receivers(self):
        seen = []

        def receive(sender, task_result, **_):
            seen.append((sender, task_result.status))
            assert task_result.status == "READY"

        for one in (signals.task_enqueued, signals.task_started, signals.task_finished):
            one.connect(receive)
            self.addCleanup(one.disconnect, receive)
        self.assertEqual(ran(work.echo.enqueue()).status, "SUCCESSFUL")
        self.assertEqual(seen, [(Own, "READY"), (Own, "RUNNING"), (Own, "SUCCESSFUL")])

    def test_a_payload_cannot_name_a_plain_function(self):
        work.echo.enqueue()
        payload = submitted_sync()[0].payload | {"task": f"{work.__name__}.plain"}
        with transaction.atomic():
            outbox.submit("django.task", payload, key="forged")
        codes = {event.key: event.error_code for event in run_tasks_sync(app, raise_errors=False)}
        self.assertEqual((codes["forged"], Note.objects.count()), ("TASK_NOT_LOADED", 0))


class Reading(TransactionTestCase):
    def setUp(self):
        self.result = work.echo.using(run_after=timezone.now() + timedelta(days=1), priority=7).enqueue()

    def after(self, *arguments, **members):
        apply_sync(app, make_event(*arguments, handler="django.task", **members))
        self.result.refresh()
        return self.result

    def test_other_keys_have_no_result(self):
        with transaction.atomic():
            outbox.submit("other", None, key="other")
        for key in ("other", "", "😀\ud800", 0):
            self.assertRaises(TaskResultDoesNotExist, default_task_backend.get_result, key)

    def test_a_review_is_a_failure_until_a_person_resolves_it(self):
        task_id = new_id()
        execute("UPDATE receiver_outbox SET state = 'submitted', task_id = %s, queue_id = %s", task_id, "1" * 32)
        result = self.after(state="NEEDS_REVIEW", task_id=task_id, error_code="LEASE_EXPIRED")
        self.assertEqual((result.status, result.errors[0].exception_class), ("FAILED", OutcomeUnknown))
        self.assertIn(task_id, result.errors[0].traceback)
        self.assertEqual(self.after({"sent": 1.5}, task_id=task_id, task_version=2).return_value, {"sent": 1.5})

    def test_a_refused_task_has_failed(self):
        execute("UPDATE receiver_outbox SET state = 'refused', reason = 'too old'")
        self.result.refresh()
        self.assertEqual((self.result.status, self.result.errors[0].exception_class), ("FAILED", Aborted))
        self.assertIn("too old", self.result.errors[0].traceback)

    def test_only_the_results_of_the_receivers_name_count(self):
        run_tasks_sync(app, name="second")
        self.assertEqual(work.echo.get_result(self.result.id).status, "READY")
        with override_settings(RECEIVER_NAME="second"):
            self.assertEqual(work.echo.get_result(self.result.id).status, "SUCCESSFUL")
        with override_settings(RECEIVER_NAME="third"), mock.patch.dict(os.environ, RECEIVER_NAME="second"):
            self.assertEqual(work.echo.get_result(self.result.id).status, "SUCCESSFUL")

    def test_each_table_is_read_by_its_primary_key(self):
        for _ in range(10):
            work.echo.enqueue()
        run_tasks_sync(app)
        wanted = {"name": "task-result-view", "key": self.result.id, "handler": "x"}
        plan = execute(f"EXPLAIN FORMAT=TRADITIONAL {task_results._RESULT_QUERY}", **wanted)
        self.assertEqual([(row["key"], row["rows"]) for row in plan], [("PRIMARY", 1)] * 3)

"""Tests for `manage.py test` with Django 6, in a site that has tasks of `django.tasks` and of its backport."""
# ruff: noqa: PT009, PT027 - these tests run without pytest

import django.tasks
import django_tasks
import django_tasks.signals
from django.test import TransactionTestCase

from receiver.django import app
from receiver.testing import run_tasks_sync


@django.tasks.task(takes_context=True)
def own(context):
    return type(context).__module__


@django_tasks.task(takes_context=True)
def backported(context):
    return type(context).__module__


@django_tasks.task
def fail():
    raise ValueError


TASKS = {django.tasks: own, django_tasks: backported}


class Both(TransactionTestCase):
    def test_each_task_has_the_classes_and_only_the_signals_of_its_package(self):
        def receive(signal, task_result, **_):
            seen.append((packages[signal], type(task_result), task_result.task.name))

        seen = []
        names = ("task_enqueued", "task_started", "task_finished")
        packages = {getattr(api.signals, name): api for api in TASKS for name in names}
        for signal in packages:
            signal.connect(receive)
            self.addCleanup(signal.disconnect, receive)
        for api, task in TASKS.items():
            seen.clear()
            result = task.enqueue()
            run_tasks_sync(app)
            result.refresh()
            self.assertIs(type(task), api.base.Task)
            self.assertIs(result.status, api.TaskResultStatus.SUCCESSFUL)
            self.assertEqual(result.return_value, api.base.__name__)
            self.assertEqual(seen, [(api, api.TaskResult, task.name)] * 3)

    def test_a_backend_answers_in_its_own_package_for_any_task(self):
        result = fail.enqueue()
        run_tasks_sync(app, raise_errors=False)
        for api in TASKS:
            read = api.default_task_backend.get_result(result.id)
            self.assertEqual((type(read), type(read.errors[0])), (api.TaskResult, api.base.TaskError))
            self.assertRaises(api.exceptions.TaskResultDoesNotExist, api.default_task_backend.get_result, "none")

    def test_an_invalid_task_raises_the_exception_of_its_package(self):
        self.assertRaises(django.tasks.exceptions.InvalidTask, own.using, queue_name="none")
        self.assertRaises(django_tasks.exceptions.InvalidTaskError, backported.using, queue_name="none")

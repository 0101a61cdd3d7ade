"""Celery and others import `receiver.django.tasks` in projects whose Django has no `django.tasks`."""

import subprocess
import sys

import pytest

from tests.support.checkout import ROOT


def test_importing_and_inspecting_the_module_loads_nothing_else():
    program = (
        "import inspect, sys, receiver.django; before = set(sys.modules); import receiver.django.tasks as tasks;"
        " inspect.getmembers(tasks); print(*set(sys.modules) - before)"
    )
    assert subprocess.check_output([sys.executable, "-c", program], cwd=ROOT, text=True) == "receiver.django.tasks\n"


def stderr_of(backend, code, *, backport=True):
    """Run code in a project with this backend."""
    hide = "m.version = lambda name: m.distribution('not-installed'); sys.modules['django_tasks'] = None"
    program = f"""
import importlib.metadata as m, sys, django, django.conf, django.core.management, receiver.django
{"" if backport else hide}
django.conf.settings.configure(TASKS={{"default": {{"BACKEND": "{backend}"}}}})
django.setup()
{code}"""
    return subprocess.run([sys.executable, "-c", program], cwd=ROOT, text=True, capture_output=True, check=False).stderr


@pytest.mark.parametrize("code", ["from receiver.django.tasks import Backend", "receiver.django.app.discover()"])
@pytest.mark.medium
def test_without_the_backport_an_older_django_is_told_what_the_backend_needs(code):
    told = stderr_of("receiver.django.tasks.Backend", code, backport=False).splitlines()[-1]
    assert "Django 6.0 or newer, not 5.2" in told
    assert "django-tasks 0.12 or newer" in told


@pytest.mark.medium
def test_the_app_needs_no_backport_beside_another_backend():
    assert stderr_of("other.Backend", "receiver.django.app.discover()", backport=False) == ""


@pytest.mark.medium
def test_the_backend_is_checked_although_the_backport_is_no_installed_app():
    code = "import django_tasks; django_tasks.task_backends.all(); django.core.management.call_command('check')"
    assert "receiver.E001" in stderr_of("receiver.django.tasks.Backend", code)

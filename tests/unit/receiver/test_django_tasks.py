"""Celery and others import `receiver.django.tasks` in projects whose Django has no `django.tasks`."""

import subprocess
import sys

import django
import pytest

from receiver.django import tasks
from tests.support.checkout import ROOT


def test_importing_and_inspecting_the_module_loads_nothing_else():
    program = (
        "import inspect, sys, receiver.django; before = set(sys.modules); import receiver.django.tasks as tasks;"
        " inspect.getmembers(tasks); print(*set(sys.modules) - before)"
    )
    assert subprocess.check_output([sys.executable, "-c", program], cwd=ROOT, text=True) == "receiver.django.tasks\n"


def test_an_older_django_is_told_what_the_backend_needs(monkeypatch):
    monkeypatch.setattr(django, "VERSION", (5, 2, 0, "final", 0))
    with pytest.raises(ImportError, match=r"needs Django 6\.0 or newer, not 5\.2"):
        _ = tasks.Backend

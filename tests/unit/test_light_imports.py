"""A process loads what it uses. `.importlinter` has the borders, but cannot see what a package's import runs."""

import ast
import inspect
import subprocess
import sys
from importlib import import_module

import pytest

from orbit.sdk import OrbitClient
from orbit.sdk.submission import task_of
from tests.support.checkout import ROOT

HEAVY = {"aiomysql", "httpx", "orbit.mysql.lane", "orbit.sdk.runner.worker", "sqlalchemy", "structlog", "websockets"}
DEFINE = """
from orbit.sdk import TaskContext, WorkerFailure
task = app.task("shop.charge", max_attempts=3)(lambda order: None)
task.on_success(lambda tx, event: None)
"""
DJANGO = """
import django.conf
django.conf.settings.configure(INSTALLED_APPS=["receiver.django"])
django.setup()
from receiver.django import app, outbox
"""
PLAIN = "from receiver import App; app = App()"


@pytest.mark.parametrize(
    ("program", "needed"),
    [
        (DJANGO + DEFINE, set()),
        (PLAIN + DEFINE + "task.statement(1, key='k').compile().params", {"sqlalchemy", "structlog"}),
        (PLAIN + DEFINE + "app.health", {"orbit.sdk.runner.worker", "httpx", "websockets"}),
    ],
    ids=["django", "sqlalchemy", "worker"],
)
def test_a_process_loads_only_what_it_uses(program, needed):
    command = [sys.executable, "-c", f"{program}\nimport sys; print(*sys.modules)"]
    loaded = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True).stdout.split()
    assert HEAVY.intersection(loaded) == needed


ADMIN = """
import django.conf, sys
apps = [f"django.contrib.{name}" for name in ("admin", "auth", "contenttypes")]
django.conf.settings.configure(INSTALLED_APPS=[*apps, "receiver.django", "receiver.django.embedded", *sys.argv[1:]])
django.setup()
from django.contrib import admin
admin.site.urls
print(*(name for name in sys.modules if name.partition(".")[0] != "django"))
"""


@pytest.mark.medium
def test_the_dashboard_adds_only_its_entry_to_the_start_of_a_site():
    def loaded(*apps):
        command = [sys.executable, "-c", ADMIN, *apps]
        return set(subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True).stdout.split())

    app = "receiver.django.dashboard"
    assert loaded(app) - loaded() == {app, f"{app}.admin", f"{app}.apps", f"{app}.models"}


@pytest.mark.parametrize("name", ["orbit.sdk", "receiver", "receiver.outbox"])
def test_a_lazy_name_is_what_type_checkers_are_told(name):
    package = import_module(name)
    (block,) = (one for one in ast.parse(inspect.getsource(package)).body if isinstance(one, ast.If))
    told = {one.name: getattr(import_module(line.module), one.name) for line in block.body for one in line.names}
    assert told == {one: getattr(package, one) for one in package.__all__}
    assert told.keys() <= set(dir(package))
    assert not hasattr(package, "Unknown")


def test_the_outbox_has_the_defaults_of_the_client():
    ours, theirs = task_of.__kwdefaults__, OrbitClient.submit.__kwdefaults__
    assert ours.items() ^ theirs.items() == {("limits", ours["limits"]), ("key", None), ("patience_s", 30)}


@pytest.mark.medium
def test_the_lists_of_tasks_need_neither_django_nor_celery():
    code = (
        "import sys; sys.modules.update(django=None, celery=None, kombu=None, starlette=None)\n"
        "import receiver.tracking.commands.show, receiver.tracking.status, receiver.tracking.commands.tasks\n"
        "from receiver.core.retention.cleaner import load_cleaners; load_cleaners()\n"
        "import receiver.flows.survey\n"
        "import receiver.dashboard.worker"
    )
    subprocess.run([sys.executable, "-c", code], check=True)

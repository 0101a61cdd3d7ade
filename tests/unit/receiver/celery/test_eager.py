"""Eager calls that depend on the state of a whole process: what it has imported, and which server it runs."""

import json
import subprocess
import sys

import pytest

from tests.support.checkout import ROOT

long = pytest.mark.long
medium = pytest.mark.medium

TASK = """
from celery import Celery
app = Celery(broker="memory://")
app.conf.broker_transport = "receiver.celery:Transport"

@app.task
async def double(number):
    return 2 * number
"""
APPLY = "print(double.apply([2]).result)"
DJANGO = """
import django.conf
django.conf.settings.configure(INSTALLED_APPS=["receiver.django"])
django.setup()
"""
LOOKED_UP = "import receiver, importlib.util; importlib.util.find_spec('celery.app.task')"


def output_of(*arguments):
    ended = subprocess.run(
        [sys.executable, *arguments], cwd=ROOT, capture_output=True, text=True, timeout=120, check=False
    )
    assert ended.returncode == 0, ended.stderr
    return ended.stdout.strip()


@pytest.mark.parametrize(
    "parts",
    [
        pytest.param(
            ["import receiver, sys; assert 'celery' not in sys.modules", TASK], id="before Celery", marks=medium
        ),
        pytest.param([TASK, "from receiver import once"], id="after Celery", marks=medium),
        pytest.param([DJANGO, TASK], id="by Django", marks=long),
        pytest.param([LOOKED_UP, TASK], id="before a search for Celery", marks=long),
    ],
)
def test_an_async_task_runs_once_anything_of_ours_is_imported(parts):
    assert output_of("-c", "\n".join([*parts, APPLY])) == "4"


@long
def test_an_app_with_another_transport_stays_as_it_is():
    program = f"import receiver\n{TASK}\napp.conf.broker_transport = None\nimport asyncio\n"
    assert output_of("-c", program + "print(asyncio.run(double.apply([2]).result))") == "4"


@long
def test_if_only_our_backend_is_loaded_and_too_late_the_task_fails_with_advice():
    program = f"{TASK}\napp.conf.result_backend = 'receiver.celery:Backend'\n"
    answer = output_of("-c", program + "result = double.apply([2]); print(result.state, result.result)")
    assert answer.startswith("FAILURE")
    assert "import receiver" in answer


@pytest.mark.parametrize(
    "middleware", [pytest.param(["__main__.sync_middleware"], marks=medium), pytest.param([], marks=long)], ids=str
)
def test_an_async_task_can_use_the_orm_of_django_under_asgi(tmp_path, middleware):
    answers = output_of("-m", "tests.support.receiver.programs.eager_task_site", str(tmp_path / "site.db"), *middleware)
    # Each count includes the view's own row, which the sync view has not committed yet.
    assert json.loads(answers) == {"sync": [2, 3], "async": [2, 3], "loops": 1}


INTERRUPTED = """
import asyncio, signal, threading
import asgiref.sync
cancelled = threading.Event()

@app.task
async def wait():
    await asgiref.sync.sync_to_async(print)("began")
    signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)
    try:
        await asyncio.Event().wait()
    finally:
        cancelled.set()

signal.signal(signal.SIGINT, signal.default_int_handler)
try:
    wait.apply()
except KeyboardInterrupt:
    print(cancelled.wait(60))
"""


@long
def test_an_interrupt_of_the_caller_cancels_the_task():
    assert output_of("-c", f"import receiver\n{TASK}\n{INTERRUPTED}").split() == ["began", "True"]

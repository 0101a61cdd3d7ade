"""`first_time` without a source, in the threads that a task of Celery starts."""

import json
import subprocess
import sys

import pytest

from tests.support.checkout import ROOT

APP = "tests.support.receiver.apps.threaded_celery"


def answers_of(*arguments):
    done = subprocess.run(
        [sys.executable, *arguments], cwd=ROOT, stdout=subprocess.PIPE, text=True, check=True, timeout=120
    )
    [line] = [line for line in done.stdout.splitlines() if line.startswith("[")]
    return json.loads(line)


@pytest.mark.lowest
@pytest.mark.parametrize(
    "pool", ["solo", *(pytest.param(pool, marks=pytest.mark.long) for pool in ("prefork", "threads"))]
)
def test_each_thread_of_celery_worker_needs_a_source(pool):
    answers = answers_of("-m", "celery", "--quiet", "-A", APP, "worker", f"--pool={pool}", "--concurrency=1")
    assert ["needs source" in str(answer) for answer in answers] == [True] * 4


@pytest.mark.long
def test_the_threads_of_an_eager_task_need_none():
    assert answers_of("-c", f"from {APP} import report; report.apply()") == [True] * 4

"""What the start of `receiver work` makes of Celery's version and of `--queues`."""

from asyncio import to_thread

import pytest

from receiver.celery.worker.preflight import NEWEST_TESTED
from tests.integration.receiver.celery.test_work import ends, variables, working  # noqa: F401 - a fixture
from tests.support.checkout import ROOT
from tests.support.processes.waiting import eventually
from tests.support.receiver.celery_apps import jobs
from tests.support.receiver.fixtures.process import message

# ruff: noqa: F811 - the fixture

MAJOR, MINOR = NEWEST_TESTED
OTHER_VERSION = """
import celery
celery.__version__, celery.VERSION = "{0}.{1}.9", celery.VERSION._replace(major={0}, minor={1}, micro=9)
"""
TASK_OF_THE_APP = """
from receiver.celery import app_of

@app_of(app).task("jobs.letter", queue_name="letters")
def letter(text: str): ...
"""


def extended_app(folder, code):
    (folder / "extended.py").write_text(f"from {jobs.__name__} import app\n{code}")
    return {"RECEIVER_HANDLER": "extended:app", "PYTHONPATH": f"{folder}:{ROOT}"}


def test_the_newest_tested_version_is_the_locked_one():
    assert f"\ncelery=={MAJOR}.{MINOR}." in (ROOT / "requirements.lock").read_text()


@pytest.mark.long
@pytest.mark.parametrize(("minor", "warned"), [(MINOR, []), (MINOR + 10, [f"{MAJOR}.{MINOR + 10}.9"])])
async def test_only_a_newer_series_of_celery_gets_a_warning(variables, tmp_path, minor, warned):
    async with working(variables | extended_app(tmp_path, OTHER_VERSION.format(MAJOR, minor))) as process:
        assert [line["version"] for line in filter(message("untested version of Celery"), process.log)] == warned


@pytest.mark.long
async def test_a_call_can_name_a_queue_that_only_a_task_of_the_app_declares(variables, shop, tmp_path):
    await to_thread(jobs.add.apply_async, (1, 2), queue="letters")
    async with working(variables | extended_app(tmp_path, TASK_OF_THE_APP), "--queues", "letters"):
        assert await eventually(lambda: ends(shop)) == [("celery.other-queue", "SUCCEEDED")]


@pytest.mark.long
async def test_a_patch_that_misses_is_reported_before_any_task(variables, tmp_path):
    change = "from celery.utils.threads import LocalStack\ndel LocalStack.__ident_func__"
    async with working(variables | extended_app(tmp_path, change)) as process:
        (line,) = filter(message("patch misses its target"), process.log)
    assert line["target"] == "celery.utils.threads:LocalStack.__ident_func__"

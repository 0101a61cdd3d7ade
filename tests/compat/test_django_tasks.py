"""Today's backend for `django.tasks` reads and runs what that of each release has stored."""

import json
import os
from dataclasses import replace

import pytest

from tests.compat.databases import query
from tests.compat.installation import Installation
from tests.compat.releases import FIRST_WITH_APP, PROGRAMS, for_data

PYTHON = os.environ.get("SITE_PYTHON")
"""One with Django 6."""

pytestmark = pytest.mark.parametrize("release", for_data(FIRST_WITH_APP), indirect=True)


def tell(site, *arguments):
    environ = site.environ | {"SITE_DATABASE": site.inbox.render()}
    del environ["ORBIT_RECEIVER_DSN"], environ["PYTHONPATH"]
    return json.loads(replace(site.tree, python=PYTHON).run(environ, PROGRAMS / "django_tasks/story.py", *arguments))


@pytest.fixture(scope="module")
def results(release, mysql, tmp_path_factory):
    """What `get_result` says with the release, after the upgrade, and after today's `receiver work`."""
    assert PYTHON, "this needs an environment with Django 6; run: make compat"
    with Installation(release, mysql, tmp_path_factory.mktemp("django")) as site:
        released = tell(site)
        ids = {name: one["id"] for name, one in released.items()}
        waiting = query(site.platform, "SELECT operation_key FROM tasks WHERE state = 'WAITING'")
        assert {key for (key,) in waiting} == {ids["in Orbit"], ids["delayed"]}
        waiting = query(site.inbox, "SELECT operation_key FROM receiver_outbox WHERE state = 'waiting'")
        assert waiting == ((ids["in the outbox"],),)
        site.upgrade()
        return released, *tell(site, json.dumps(ids))


def test_get_result_reads_the_same(results):
    released, upgraded, _ = results
    assert upgraded == released
    assert [one["status"] for one in released.values()] == ["SUCCESSFUL", "FAILED", "READY", "READY", "READY"]
    assert released["succeeded"]["value"] == [[1.5], {"a": "中"}]
    assert released["failed"]["errors"][0][0] == "builtins.LookupError"


def test_tasks_that_waited_run_once_and_the_others_stay(results):
    released, _, worked = results
    for name, value in {"in Orbit": [["orbit"], {}], "in the outbox": released["in the outbox"]["id"]}.items():
        ran = {"status": "SUCCESSFUL", "attempts": 1, "value": value, "times": worked[name]["times"]}
        assert worked[name] == released[name] | ran
    for name in ("succeeded", "failed", "delayed"):
        assert worked[name] == released[name]

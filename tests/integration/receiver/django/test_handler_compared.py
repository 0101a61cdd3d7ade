"""In a handler, code does what it does on the application's own connection. See tests/support/differential."""

import pytest

from orbit.sandbox import mysql_server
from tests.support.differential.comparison import DRIVER, SEED, check, compare
from tests.support.differential.projects import PROJECTS

pytestmark = pytest.mark.mysqlclient(ci=True)

IN_CI = {
    "PyMySQL": {"sqlalchemy-strict", "django-connection_created"},
    "mysqlclient": {"sqlalchemy-init_command", "django", "django-strict", "django-collation"},
}
"""Each project takes some seconds, so the drivers share them. handler/test_compared.py runs a further one."""


def with_size(project):
    return pytest.param(project, marks=() if project in IN_CI[DRIVER] else pytest.mark.long)


@pytest.fixture(scope="module")
def server():
    with mysql_server(own=True) as server:
        yield server


@pytest.mark.parametrize("project", [with_size(project) for project in PROJECTS])
def test_only_listed_steps_differ(server, project):
    check(compare(server, project), project)


@pytest.mark.long
@pytest.mark.parametrize("number", range(3))
@pytest.mark.parametrize("project", ["sqlalchemy", "django"])
def test_further_seeds(server, project, number):
    check(compare(server, project, seed=f"{SEED}.{number}"), project)

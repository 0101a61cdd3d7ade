"""In a handler, code does what it does on the application's own connection. See tests/support/differential."""

import pytest

from orbit.sandbox import mysql_server
from tests.support.differential.comparison import DRIVER, SEED, compare, report
from tests.support.differential.differences import listed_difference
from tests.support.differential.projects import PROJECTS

pytestmark = pytest.mark.mysqlclient(ci=True)

IN_CI = {
    "PyMySQL": {"sqlalchemy", "sqlalchemy-strict", "django-connection_created"},
    "mysqlclient": {"sqlalchemy-init_command", "django", "django-strict", "django-collation"},
}
"""Each project takes some seconds, so the drivers share them."""


def with_size(project):
    return pytest.param(project, marks=() if project in IN_CI[DRIVER] else pytest.mark.long)


@pytest.fixture(scope="module")
def server():
    with mysql_server(own=True) as server:
        yield server


def check(outcomes, project):
    listed = {name: entry for name in outcomes if (entry := listed_difference(name, project, DRIVER))}
    if unlisted := [name for name in outcomes if outcomes[name].differ and name not in listed]:
        pytest.fail(report(outcomes, unlisted), pytrace=False)
    for name, difference in listed.items():
        assert outcomes[name].differ, f"{name} no longer differs: remove it from the list and from the manual"
        assert difference.in_handler in outcomes[name].only_in_handler(), report(outcomes, [name])


@pytest.mark.parametrize("project", [with_size(project) for project in PROJECTS])
def test_only_listed_steps_differ(server, project):
    check(compare(server, project), project)


@pytest.mark.long
@pytest.mark.parametrize("number", range(3))
@pytest.mark.parametrize("project", ["sqlalchemy", "django"])
def test_further_seeds(server, project, number):
    check(compare(server, project, seed=f"{SEED}.{number}"), project)

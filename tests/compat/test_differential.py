"""Where the newest release's handler did what the application's own connection does, today's does too.

So a regression cannot be excused by an entry in tests/support/differential/differences.py.
"""

import functools

import pytest

from orbit.sandbox import mysql_server
from tests.compat.releases import TODAY
from tests.support.differential.comparison import DRIVER, SEED, Outcomes, compare, report
from tests.support.differential.projects import PROJECTS

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def outcomes_of(remembered):
    @functools.cache
    def outcomes_of(tree, project):
        if tree is TODAY:
            return compare(server, project)
        key = remembered.key(TODAY.root / "tests/support/differential", tree.root.name, project, DRIVER, SEED)
        outcomes = remembered.get(key) or remembered.add(key, compare(server, project, source=tree.root))
        return {name: Outcomes(*pair) for name, pair in outcomes.items()}

    with mysql_server(own=True) as server:
        yield outcomes_of


@pytest.mark.parametrize("project", PROJECTS)
def test_what_was_equal_stays_equal(release, project, outcomes_of):
    before, today = outcomes_of(release, project), outcomes_of(TODAY, project)
    were_equal = {function for function, outcomes in before.items() if not outcomes.differ}
    assert were_equal
    differ = {function for function, outcomes in today.items() if outcomes.differ}
    if regressions := were_equal & differ:
        pytest.fail(report(today, regressions), pytrace=False)

"""Where a release's handler did what the application's own connection does, today's does too.

So a regression cannot be excused by an entry in tests/support/differential/differences.py.
"""

import functools

import pytest

from orbit.sandbox import mysql_server
from tests.compat.releases import TODAY, since
from tests.support.differential.comparison import DRIVER, SEED, Outcomes, compare, compare_variables, report
from tests.support.differential.projects import PROJECTS

pytestmark = pytest.mark.long

CORRECTED = {
    "sqlalchemy": {"cursor: single_percent_sign_in_upsert"},
    "django": {
        "cursor: single_percent_sign_in_upsert",
        "cursor: value: bytes as a number",
        "cursor: value: bytes as JSON",
    },
    "sqlalchemy-collation": {"text: setting: collation", "cursor: setting: collation"},
}
"""In these steps, the releases have shared a fault with PyMySQL or SQLAlchemy."""

CHANGED_BY_NEXT_RELEASE = {
    "2e6f1b38": {
        f"{way}: many: upsert with {what}"
        for way in ("text", "cursor")
        for what in ("a parameter", "a percent sign", "an alias", "LAST_INSERT_ID")
    }
}
"""2e6f1b38 has left these lists to the driver. 7c9d5861 does not, and programs may rely on that."""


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


def can_run(name, project):
    """These two releases refuse `init_command` and `sql_mode` in a DSN."""
    in_dsn = project.framework == "sqlalchemy" and project.options.keys() & {"init_command", "sql_mode"}
    return not (in_dsn and name in {"2e6f1b38", "7c9d5861"})


@pytest.mark.parametrize(
    ("name", "project"),
    [(name, project) for name in since("2e6f1b38") for project in PROJECTS if can_run(name, PROJECTS[project])],
)
def test_what_was_equal_stays_equal(name, project, tree_of, outcomes_of):
    before, today = outcomes_of(tree_of(name), project), outcomes_of(TODAY, project)
    were_equal = {function for function, outcomes in before.items() if not outcomes.differ}
    assert were_equal
    differ = {function for function, outcomes in today.items() if outcomes.differ}
    excused = CORRECTED.get(project, set()) | CHANGED_BY_NEXT_RELEASE.get(name, set())
    if regressions := (were_equal & differ) - excused:
        pytest.fail(report(today, regressions), pytrace=False)


@pytest.mark.parametrize(
    ("project", "step", "wrong"),
    [
        ("django-strict", "ORM: unfit: too large", "2147483647"),
        ("django-strict", "ORM: unfit: too long", repr("x" * 20)),
        ("django-collation", "cursor: setting: collation", "OperationalError 1267"),
        ("sqlalchemy", "text: row_count", "-> 0"),
    ],
)
def test_the_faults_of_7c9d5861_are_found(project, step, wrong, tree_of, outcomes_of):
    assert wrong in outcomes_of(tree_of("7c9d5861"), project)[step].only_in_handler()


def test_the_session_variable_that_stops_acdf19e7_is_found(mysql, tree_of):
    variables = compare_variables(mysql, "sqlalchemy", "options", source=tree_of("acdf19e7").root)
    assert [name for name in variables if not variables[name].is_stored] == ["explicit_defaults_for_timestamp"]

"""A handler has the application's value of each session variable, or the start says that it has not.

tests/support/differential/variables.py chooses the values, so a new entry in the product's list needs no new case.
"""

import pytest

from orbit.mysql.connection.application import TAKEN_OVER
from orbit.sandbox import mysql_server
from tests.support.differential.comparison import compare_variables

pytestmark = [pytest.mark.older_mysql, pytest.mark.mysqlclient]

REFUSED_BY_MYSQL = {"explicit_defaults_for_timestamp"}
"""It cannot be changed inside a transaction."""

NOT_FROM_THE_SERVER = {
    *("foreign_key_checks", "group_concat_max_len", "max_execution_time", "sql_auto_is_null", "sql_safe_updates"),
    *("sql_select_limit", "windowing_use_high_precision"),
}
"""As the manual says, a handler only gets these if the application sets them itself."""

TIMEOUTS = {
    *("innodb_lock_wait_timeout", "lock_wait_timeout", "interactive_timeout", "wait_timeout"),
    *("net_read_timeout", "net_write_timeout"),
}
"""They stay the receiver's, without a warning."""

UNDONE_BY = {"sqlalchemy": "collation_connection", "django": "sql_auto_is_null"}
"""After connecting, each framework sets one variable back. With PyMySQL, Django even fails at that."""


@pytest.fixture(scope="module")
def server():
    with mysql_server(own=True) as server:
        yield server


def compared(server, framework, place, *, together):
    names = [name for name in TAKEN_OVER if name != UNDONE_BY[framework]]
    variables = compare_variables(server, framework, place, names, together=together)
    assert variables.keys() == set(names), "a variable is missing in OTHER_WORDS, or the application fails with it"
    return variables


def check(variables, *, named=frozenset(), silent=frozenset()):
    assert {name: variable.handler for name, variable in variables.items() if not variable.is_stored} == {}
    assert {name for name, variable in variables.items() if variable.is_named} == named
    assert {name for name, variable in variables.items() if variable.own != variable.handler} == named | silent


def ways(*, quick=None):
    """Together, the variables take a single transaction. One by one, they show which is the cause."""
    sizes = {(framework, True): () if framework == quick else pytest.mark.medium for framework in UNDONE_BY}
    sizes |= {(framework, False): pytest.mark.long for framework in UNDONE_BY}
    marks = {way: [size] if size else [] for way, size in sizes.items()}
    for together in (True, False):
        marks["django", together].append(pytest.mark.with_features)
    return pytest.mark.parametrize(("framework", "together"), [pytest.param(*way, marks=marks[way]) for way in marks])


@ways(quick="sqlalchemy")
def test_set_by_the_application(mysql, framework, together):
    check(compared(mysql, framework, "options", together=together), named=REFUSED_BY_MYSQL)


@pytest.mark.long
@ways()
def test_set_on_the_server(server, framework, together):
    check(compared(server, framework, "server", together=together), silent=NOT_FROM_THE_SERVER - {UNDONE_BY[framework]})


@pytest.mark.long
def test_any_other_variable_of_the_server_is_named(mysql):
    variables = compare_variables(mysql, "sqlalchemy", "options", names=())
    others = {name: variable for name, variable in variables.items() if name not in TAKEN_OVER}
    assert len(others) > 50
    assert [name for name, variable in others.items() if not variable.is_stored] == []
    unnamed = {name for name, (own, handler, is_named) in others.items() if own != handler and not is_named}
    # The application's value of a timeout can happen to be the handler's too.
    assert unnamed == {name for name in TIMEOUTS if others[name][0] != others[name][1]} != set()

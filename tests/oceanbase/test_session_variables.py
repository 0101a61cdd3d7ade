"""OceanBase lacks some of MySQL's session variables, and has its own rules for the others."""

import pytest

from tests.support.differential.comparison import compare_variables

pytestmark = pytest.mark.oceanbase


def test_a_handler_has_each_variable_that_the_start_does_not_name(mysql):
    variables = compare_variables(mysql, "sqlalchemy", "options", together=True)
    variables.pop("collation_connection", None)  # SQLAlchemy undoes it
    assert "sql_mode" in variables
    assert {name: seen for name, seen in variables.items() if seen.own != seen.handler and not seen.is_named} == {}

"""The short run of tests/support/differential. ../../django/test_handler_compared.py has further settings."""

import pytest

from tests.support.differential.comparison import check, compare

pytestmark = [pytest.mark.lowest, pytest.mark.mysqlclient]


def test_a_handler_does_what_the_applications_connection_does(mysql):
    check(compare(mysql, "sqlalchemy"), "sqlalchemy")

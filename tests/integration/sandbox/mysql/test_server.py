"""The sandbox's server refuses bad names before they reach a statement, and says what is wrong with its variable."""

import pytest

from orbit.sandbox import NoMySQL, mysql_server
from orbit.sandbox.mysql.server import admin_cursor


@pytest.mark.parametrize("prefix", ["", "my_shop", "shop`"])
def test_a_prefix_that_is_no_plain_name_is_refused(mysql, prefix):
    with pytest.raises(ValueError, match="database prefix"):
        mysql.create_database(prefix)


def test_a_privilege_that_is_no_plain_name_is_refused(mysql):
    database = mysql.create_database("shop")
    with pytest.raises(ValueError, match="is not a privilege"):
        mysql.create_account(database, ["SELECT ON *.*"])
    mysql.drop_database(database)


def test_a_database_can_be_dropped_twice(mysql):
    database = mysql.create_database("shop")
    for _ in range(2):
        mysql.drop_database(database)
    with admin_cursor(mysql.admin) as cursor:
        assert cursor.execute("SHOW DATABASES LIKE %s", (database.name,)) == 0


def test_an_invalid_dsn_is_named_without_its_password():
    with pytest.raises(NoMySQL, match="ORBIT_SANDBOX_MYSQL_DSN") as failure:
        mysql_server({"ORBIT_SANDBOX_MYSQL_DSN": "postgres://shop:hunter2@127.0.0.1/"})
    assert "hunter2" not in str(failure.value)

"""`orbit-sandbox sql` and `mysql-args`."""

import shlex

import pytest
from click.testing import CliRunner

from orbit.mysql.dsn import DSN
from orbit.sandbox.cli import main
from orbit.sandbox.mysql.server import admin_cursor

pytestmark = pytest.mark.lowest


def ran(dsn, *arguments):
    return CliRunner().invoke(main, arguments, env={"ORBIT_RECEIVER_DSN": dsn}, catch_exceptions=False)


def test_statements_run_in_order_until_one_fails(receiver_dsns):
    dsn = receiver_dsns.admin.render()
    done = ran(
        dsn, "sql", r"CREATE TABLE t (a TEXT, b BLOB); INSERT t VALUES ('1;%s\t订', 0xff), (NULL, NULL); TABLE t;"
    )
    assert (done.exit_code, done.output) == (0, "a\tb\n1;%s\\t订\t0xff\nNULL\tNULL\n")

    failed = ran(dsn, "sql", "DELETE FROM t WHERE a IS NULL; SELECT mistyped FROM t; DROP TABLE t")
    assert (failed.exit_code, "mistyped" in failed.stderr) == (1, True)
    assert ran(dsn, "sql", "SELECT COUNT(*) AS n FROM t").output == "n\n1\n"


def test_the_arguments_lead_a_client_to_the_database(receiver_dsns):
    *options, database = shlex.split(ran(receiver_dsns.run.render(), "mysql-args").output)
    given = dict(one.removeprefix("--").split("=", 1) for one in options)
    with admin_cursor(
        DSN(((given["host"], int(given["port"])),), given["user"], given["password"], database)
    ) as cursor:
        cursor.execute("SELECT DATABASE()")
        assert cursor.fetchone() == (receiver_dsns.run.database,)


@pytest.mark.parametrize("dsn", [None, "no dsn", "mysql://shop:hidden@127.0.0.1:1/shop"])
@pytest.mark.parametrize("command", [("sql", "DELETE FROM receiver_inbox"), ("mysql-args",)])
def test_another_database_than_a_sandboxs_is_refused(dsn, command):
    done = ran(dsn, *command)
    assert (done.exit_code, "ORBIT_RECEIVER_DSN" in done.stderr, "hidden" in done.stdout + done.stderr) == (
        2,
        True,
        False,
    )


def test_sql_can_begin_with_a_comment(receiver_dsns):
    assert ran(receiver_dsns.admin.render(), "sql", "-- orders\nSELECT 1 = 1 AS n").output == "n\n1\n"


def test_values_are_shown_as_mysql_writes_them(receiver_dsns):
    done = ran(receiver_dsns.admin.render(), "sql", "SELECT TIME'-01:00' a, TIME'25:00' b, 0.00000001 c, 1e0 d")
    assert done.output == "a\tb\tc\td\n-01:00:00\t25:00:00\t0.00000001\t1\n"


def test_a_byte_that_is_not_utf_8_is_named(receiver_dsns):
    done = ran(receiver_dsns.admin.render(), "sql", "SELECT 'caf\udce9'")
    assert (done.exit_code, "not UTF-8 at character 12" in done.stderr) == (1, True)

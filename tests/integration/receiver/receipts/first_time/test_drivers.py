"""Duplicates of long and non-ASCII keys, with each driver and character set. `nox -s mysqlclient` has all drivers."""
# ruff: noqa: F811 - the fixture `shop` is imported

import os
import subprocess
import sys
from importlib.util import find_spec

import pytest
from sqlalchemy import NullPool, create_engine, event
from sqlalchemy.exc import OperationalError

from orbit.sandbox.mysql.server import Database
from receiver import first_time
from tests.support.checkout import ROOT
from tests.support.receiver.apps import duplicate_keys
from tests.support.receiver.fixtures.once_sessions import shop, shop_dsn, url_of  # noqa: F401

MODULES = {
    "pymysql": "pymysql",
    "mysqldb": "MySQLdb",
    "aiomysql": "aiomysql",
    "asyncmy": "asyncmy",
    "mysqlconnector": "mysql",
}
INSTALLED = [driver for driver, module in MODULES.items() if find_spec(module)]
CLIENTS = [("django", "pymysql"), ("django", "mysqldb"), *(("sqlalchemy", driver) for driver in MODULES)]
CHARSETS = pytest.mark.parametrize("charset", ["utf8mb4", "utf8", "latin1", "gbk"])


@pytest.fixture(autouse=True)
def messages_table(shop):
    shop.sql("DELETE FROM receiver_messages")
    shop.sql("ALTER TABLE receiver_messages ADD CONSTRAINT refusal CHECK (source <> 'refused')")
    yield
    shop.sql("ALTER TABLE receiver_messages DROP CONSTRAINT refusal")


def engine_with(shop, charset):
    return create_engine(url_of(shop.dsn).update_query_dict({"charset": charset}), poolclass=NullPool)


@pytest.mark.long
@pytest.mark.mysqlclient
@CHARSETS
@pytest.mark.parametrize(("framework", "driver"), CLIENTS)
def test_duplicates_are_recognised(shop, mysql, framework, driver, charset):
    if driver not in INSTALLED:
        pytest.skip("`nox -s mysqlclient` installs this driver")
    database = Database(shop.dsn.database, mysql.admin.with_database(shop.dsn.database))
    variables = {"SENDER_DSN": mysql.create_account(database, ["SELECT", "INSERT"]).render()}
    command = [sys.executable, "-X", "faulthandler", "-m", duplicate_keys.__name__, framework, driver, charset]
    subprocess.run(command, cwd=ROOT, env=os.environ | variables, check=True)

    assert shop.sql("SELECT message_key FROM receiver_messages") == sorted(key for _, key in duplicate_keys.MESSAGES)
    assert shop.receipts() == len(duplicate_keys.KEYS)
    assert shop.sql("SELECT operation_key FROM receiver_outbox WHERE handler = 'charge'") == ["k" * 128]


@pytest.mark.older_mysql
@CHARSETS
def test_the_error_of_a_duplicate_is_valid_utf8(shop, charset):
    """PyMySQL replaces the bytes on which mysqlclient crashes."""
    engine, errors = engine_with(shop, charset), []
    event.listen(engine, "handle_error", lambda context: errors.append(context.original_exception.args[1]))
    with engine.begin() as connection:
        for source, key in duplicate_keys.MESSAGES:
            assert [first_time(connection, source=source, key=key) for _ in range(2)] == [True, False]
    assert len(errors) == len(duplicate_keys.MESSAGES)
    assert "\N{REPLACEMENT CHARACTER}" not in "".join(errors)


def test_the_connection_keeps_its_character_set(shop):
    with engine_with(shop, "latin1").begin() as connection:
        assert [first_time(connection, source="bank", key="é") for _ in range(2)] == [True, False]
        with pytest.raises(OperationalError, match="refusal"):
            first_time(connection, source="refused", key="é")
        assert connection.exec_driver_sql("SELECT 'é'").scalar() == "é"


def test_a_lost_connection_raises_its_own_error(shop):
    with engine_with(shop, "latin1").connect() as connection:
        session_id = connection.exec_driver_sql("SELECT CONNECTION_ID()").scalar()

        @event.listens_for(connection, "before_cursor_execute")
        def kill(_connection, _cursor, statement, *_):
            if statement.startswith("INSERT"):
                shop.sql(f"KILL {session_id}")

        with pytest.raises(OperationalError, match="INSERT"):
            first_time(connection, source="bank", key="é")

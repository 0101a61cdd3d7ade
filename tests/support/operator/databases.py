"""The two databases of a history. A backup is a copy of all rows, because mysqldump and CREATE TABLE are slow."""

from contextlib import contextmanager
from typing import NamedTuple

import pymysql

from orbit.mysql.errors import DEADLOCK
from orbit.sandbox import PLATFORM_PRIVILEGES
from orbit.sandbox.mysql.server import admin_cursor


class Database:
    """An open database. `dsn` is the product's account."""

    def __init__(self, dsn, cursor):
        self.dsn = dsn
        self._cursor = cursor
        self._columns = {}

    def sql(self, text, *values):
        self._cursor.execute(text, values or None)
        return list(self._cursor.fetchall())

    def change(self, text):
        """Change rows that a running process uses too. MySQL may end a deadlock with it by undoing our statement."""
        while True:
            try:
                return self.sql(text)
            except pymysql.OperationalError as error:
                if error.args[0] != DEADLOCK:
                    raise

    def column(self, text, *values):
        return [value for (value,) in self.sql(text, *values)]

    def definitions(self):
        return [self.sql(f"SHOW CREATE TABLE `{table}`")[0][1] for table in self.column("SHOW TABLES")]

    def back_up(self):
        """Return the rows by their tables, in the order of a dump."""
        self.sql("START TRANSACTION WITH CONSISTENT SNAPSHOT")
        backup = {table: self.sql(f"SELECT {names} FROM `{table}`") for table, names in self._stored_columns().items()}
        self.sql("COMMIT")
        return backup

    def load(self, backup):
        """Replace one table after the other, as a dump does."""
        for table, rows in backup.items():
            self.sql(f"DELETE FROM `{table}`")
            for row in rows:
                places = ", ".join(["%s"] * len(row))
                self.sql(f"INSERT INTO `{table}` ({self._stored_columns()[table]}) VALUES ({places})", *row)

    def reset_counters(self):
        """A dump also takes AUTO_INCREMENT back, so that numbers are given again. MySQL makes 1 the next free one."""
        for table in self.column(
            "SELECT TABLE_NAME FROM information_schema.COLUMNS"
            " WHERE TABLE_SCHEMA = DATABASE() AND EXTRA LIKE '%auto_increment%'"
        ):
            self.sql(f"ALTER TABLE `{table}` AUTO_INCREMENT = 1")

    def _stored_columns(self):
        if not self._columns:
            self._columns = dict(
                self.sql(
                    "SELECT TABLE_NAME, GROUP_CONCAT('`', COLUMN_NAME, '`' ORDER BY ORDINAL_POSITION)"
                    " FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND GENERATION_EXPRESSION = ''"
                    " GROUP BY TABLE_NAME ORDER BY TABLE_NAME"
                )
            )
        return self._columns


class Databases(NamedTuple):
    orbit: Database
    receiver: Database


@contextmanager
def open_databases(mysql):
    """Two empty databases, which are dropped at the end."""
    with _open_database(mysql, "platform") as orbit, _open_database(mysql, "receiver") as receiver:
        yield Databases(orbit, receiver)


@contextmanager
def _open_database(mysql, prefix):
    created = mysql.create_database(prefix)
    try:
        with admin_cursor(created.admin) as cursor:
            cursor.execute("SET foreign_key_checks = 0, transaction_isolation = 'REPEATABLE-READ'")
            cursor.execute("SET wait_timeout = DEFAULT")  # it is idle between histories
            yield Database(mysql.create_account(created, PLATFORM_PRIVILEGES), cursor)
    finally:
        mysql.drop_database(created)

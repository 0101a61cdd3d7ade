"""The databases of a history. A backup is a copy of all rows, because mysqldump and CREATE TABLE are slow."""

import re
from contextlib import contextmanager
from typing import NamedTuple

import pymysql

from orbit.error_numbers import DEADLOCK
from orbit.sandbox import PLATFORM_PRIVILEGES
from orbit.sandbox.mysql.server import admin_cursor


class Table(NamedTuple):
    """A table in a backup. `columns` lists those that are stored, as SQL."""

    definition: str
    columns: str
    rows: list[tuple]


class Database:
    """An open database. `dsn` is the product's account."""

    def __init__(self, dsn, cursor):
        self.dsn = dsn
        self._cursor = cursor
        self._tables = {}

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

    def note_migration(self):
        """Read the tables' definitions again."""
        stored_columns = self.sql(
            "SELECT TABLE_NAME, GROUP_CONCAT('`', COLUMN_NAME, '`' ORDER BY ORDINAL_POSITION)"
            " FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND GENERATION_EXPRESSION = ''"
            " GROUP BY TABLE_NAME"
        )
        self._tables = {
            name: Table(re.sub(r" AUTO_INCREMENT=\d+", "", self.sql(f"SHOW CREATE TABLE `{name}`")[0][1]), columns, [])
            for name, columns in stored_columns
        }

    def back_up(self):
        """Return the tables by their names, in the order of a dump."""
        self.sql("START TRANSACTION WITH CONSISTENT SNAPSHOT")
        backup = {
            name: table._replace(rows=self.sql(f"SELECT {table.columns} FROM `{name}`"))
            for name, table in sorted(self._tables.items())
        }
        self.sql("COMMIT")
        return backup

    def load(self, backup):
        """Replace one table after the other, as a dump does. So a table that the backup lacks stays as it is."""
        for name, table in backup.items():
            if self._tables.get(name) == (empty := table._replace(rows=[])):
                self.sql(f"DELETE FROM `{name}`")
            else:
                self.sql(f"DROP TABLE IF EXISTS `{name}`")
                self.sql(table.definition)
                self._tables[name] = empty
            for row in table.rows:
                self.sql(f"INSERT INTO `{name}` ({table.columns}) VALUES ({', '.join(['%s'] * len(row))})", *row)

    def reset(self, backup):
        """Leave nothing but the backup."""
        for name in self._tables.keys() - backup.keys():
            self.sql(f"DROP TABLE `{name}`")
            del self._tables[name]
        self.load(backup)

    def reset_counters(self):
        """A dump also takes AUTO_INCREMENT back, so that numbers are given again. MySQL makes 1 the next free one."""
        for table in self.column(
            "SELECT TABLE_NAME FROM information_schema.COLUMNS"
            " WHERE TABLE_SCHEMA = DATABASE() AND EXTRA LIKE '%auto_increment%'"
        ):
            self.sql(f"ALTER TABLE `{table}` AUTO_INCREMENT = 1")


class Databases(NamedTuple):
    orbit: Database
    receiver: Database
    other: Database
    """Another receiver's, whose settings an operator may use by mistake."""


@contextmanager
def open_databases(mysql):
    """Empty databases, which are dropped at the end."""
    with (
        _open_database(mysql, "platform") as orbit,
        _open_database(mysql, "receiver") as receiver,
        _open_database(mysql, "other") as other,
    ):
        yield Databases(orbit, receiver, other)


@contextmanager
def _open_database(mysql, prefix):
    created = mysql.create_database(prefix)
    try:
        with admin_cursor(created.admin) as cursor:
            cursor.execute("SET foreign_key_checks = 0, transaction_isolation = 'REPEATABLE-READ'")
            cursor.execute("SET wait_timeout = DEFAULT")  # it is idle between histories
            yield Database(mysql.create_account(created, (*PLATFORM_PRIVILEGES, "TRIGGER")), cursor)
    finally:
        mysql.drop_database(created)

"""Take all rows of a database at one moment, and put them back later."""

import os
import subprocess

from orbit.sandbox.mysql.server import admin_cursor


def dump(dsn):
    """The rows by table."""
    with admin_cursor(dsn) as cursor:
        cursor.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
        cursor.execute("START TRANSACTION WITH CONSISTENT SNAPSHOT, READ ONLY")
        cursor.execute("SHOW TABLES")
        return {table: _rows(cursor, table) for (table,) in cursor.fetchall()}


def restore(dsn, tables):
    """Replace the rows of these tables in one transaction. Return what they had before."""
    with admin_cursor(dsn) as cursor:
        cursor.execute("SET autocommit = 0, foreign_key_checks = 0")
        cursor.execute("LOCK TABLES " + ", ".join(f"{table} WRITE" for table in tables))
        before = {table: _rows(cursor, table) for table in tables}
        for table, rows in tables.items():
            cursor.execute(f"DELETE FROM {table}")
            if rows:
                cursor.executemany(f"INSERT INTO {table} VALUES ({', '.join(['%s'] * len(rows[0]))})", rows)
        cursor.execute("COMMIT")
    return before


def load_table(dsn, table, rows):
    """Drop a table, create it again and fill it, as the client of MySQL does with a dump."""
    with admin_cursor(dsn) as cursor:
        cursor.execute(f"SHOW CREATE TABLE {table}")
        ((_, definition),) = cursor.fetchall()
        cursor.execute(f"DROP TABLE {table}")
        cursor.execute(definition)
    restore(dsn, {table: rows})


def client(program, dsn, *arguments, given=None):
    """Run `mysql` or `mysqldump` on the database, and return its output."""
    ((host, port),) = dsn.hosts
    words = (program, "--no-defaults", "-h", host, "-P", str(port), "-u", dsn.user, *arguments, dsn.database)
    environment = os.environ | {"MYSQL_PWD": dsn.password}
    return subprocess.run(words, input=given, env=environment, stdout=subprocess.PIPE, check=True, timeout=120).stdout


def events_in(tables):
    """The ids in the inbox."""
    return {row[2] for row in tables["receiver_inbox"]}


def _rows(cursor, table):
    cursor.execute(f"SELECT * FROM {table}")
    return cursor.fetchall()

"""What a database holds, and what of that a migration has lost."""

from collections import Counter
from urllib.parse import unquote, urlsplit

import pymysql

from orbit.sandbox import PLATFORM_PRIVILEGES


def new_database(mysql):
    return mysql.create_account(mysql.create_database("compat"), [*PLATFORM_PRIVILEGES, "TRIGGER"])  # for rebuilds


def database_for_embedded(mysql):
    return mysql.create_account(mysql.create_database("compat"), [*PLATFORM_PRIVILEGES, "DROP"])


def query(dsn, sql):
    url = urlsplit(dsn.render())
    with (
        pymysql.connect(
            host=url.hostname,
            port=url.port,
            user=url.username,
            password=unquote(url.password),
            database=url.path[1:],
            autocommit=True,
        ) as connection,
        connection.cursor() as cursor,
    ):
        cursor.execute(sql)
        return cursor.fetchall()


def columns(dsn):
    """Return for each column whether it has a default, and whether an INSERT may leave it out."""
    found = query(
        dsn,
        "SELECT table_name, column_name, column_default IS NOT NULL,"
        " column_default IS NOT NULL OR is_nullable = 'YES' OR extra REGEXP 'auto_increment|GENERATED'"
        " FROM information_schema.columns WHERE table_schema = DATABASE()",
    )
    return {(table, column): (default, optional) for table, column, default, optional in found}


def indexes(dsn):
    names = "table_name, index_name, seq_in_index, column_name, expression"
    return set(query(dsn, f"SELECT {names} FROM information_schema.statistics WHERE table_schema = DATABASE()"))


def broken_columns(before, after):
    """Return the columns that make a statement of the earlier version fail or store something else."""
    tables = {table for table, _ in before}
    broken = before.keys() - after.keys()
    for name, (default, optional) in after.items():
        had_default, was_optional = before.get(name, (False, name[0] in tables))
        if (had_default and not default) or (was_optional and not optional):
            broken.add(name)
    return broken


def rows(dsn, names):
    """Return all rows, with only these columns."""
    found = {}
    for table in {table for table, _ in names} - {"alembic_version"}:
        selected = ", ".join(f"`{column}`" for owner, column in names if owner == table)
        found[table] = Counter(query(dsn, f"SELECT {selected} FROM `{table}`"))
    return found

"""The application's own table in MySQL."""

import os

from orbit.mysql.dsn import DSN
from orbit.sandbox.mysql.server import admin_cursor

DATABASE = DSN.parse(os.environ["COMPARED_DSN"], source="COMPARED_DSN")


def _sql(text, *values):
    with admin_cursor(DATABASE) as cursor:
        cursor.execute(text, values or None)
        return cursor.fetchall()


def create():
    _sql("CREATE TABLE written (id SERIAL PRIMARY KEY, task_id VARCHAR(255) NOT NULL, value TEXT NOT NULL)")


def write(task_id, value):
    _sql("INSERT INTO written (task_id, value) VALUES (%s, %s)", task_id, str(value))


def written():
    return _sql("SELECT task_id, value FROM written ORDER BY id")

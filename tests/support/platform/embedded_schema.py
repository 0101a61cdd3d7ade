"""Databases with an embedded Orbit's tables, for tests whose own process has the separate layout."""

from __future__ import annotations

import os
import subprocess
import sys
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING

from sqlalchemy import Engine, event

from orbit.sandbox import PLATFORM_PRIVILEGES
from tests.support.checkout import ROOT

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from orbit.mysql.dsn import DSN
    from orbit.sandbox import MySQLServer

ORBIT_ADMIN = (ROOT / "cmd/orbit-admin",)


@contextmanager
def own_database(mysql: MySQLServer) -> Iterator[DSN]:
    """An empty database, and an account that can load a dump into it, but can do nothing elsewhere."""
    made = mysql.create_database("shop")
    try:
        yield mysql.create_account(made, (*PLATFORM_PRIVILEGES, "DROP", "LOCK TABLES"))
    finally:
        mysql.drop_database(made)


def embedded(dsn: DSN, *arguments: object, code: int = 0) -> subprocess.CompletedProcess[str]:
    """Run Python with the embedded layout, and expect this exit code."""
    environment = os.environ | {"PYTHONPATH": str(ROOT), "ORBIT_TABLES": "embedded", "ORBIT_MYSQL_DSN": dsn.render()}
    words = (sys.executable, *map(str, arguments))
    ended = subprocess.run(words, env=environment, capture_output=True, text=True, timeout=120, check=False)
    assert ended.returncode == code, ended.stderr
    return ended


def client(program: str, dsn: DSN, *options: str, given: bytes | None = None) -> bytes:
    """Run MariaDB's client or its dump program on the database, and return the output."""
    ((host, port),) = dsn.hosts
    words = (program, "--no-defaults", "-h", host, "-P", str(port), "-u", dsn.user, *options, dsn.database)
    environment = os.environ | {"MYSQL_PWD": dsn.password}
    return subprocess.run(words, input=given, env=environment, stdout=subprocess.PIPE, check=True, timeout=120).stdout


class _Interrupted(BaseException):
    pass


def interrupt_everywhere(change_schema: Callable[[], object]) -> int:
    """Call a function until it ends, and interrupt it after each change that it had not made before. Count those."""
    seen = set()

    def interrupt(_connection, _cursor, statement, *_):
        if statement.split()[0] not in {"SELECT", "SHOW", "DESCRIBE"} and statement not in seen:
            seen.add(statement)
            raise _Interrupted

    event.listen(Engine, "after_cursor_execute", interrupt)
    try:
        while True:
            with suppress(_Interrupted):
                change_schema()
                return len(seen)
    finally:
        event.remove(Engine, "after_cursor_execute", interrupt)

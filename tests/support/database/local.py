"""MySQL and other programs as processes of this machine, for the tests that a container cannot serve."""

from __future__ import annotations

import os
from functools import cache

import pytest

from orbit.sandbox import MySQLServer, NoMySQL, mysql_server
from orbit.sandbox.mysql import debian
from orbit.sandbox.mysql.mysqld import MysqldProcess, MysqldProgram
from tests.support.database.servers import WITHOUT_DOCKER


def local_server() -> MySQLServer:
    """Start a server outside Docker. If this machine cannot, skip the running test, except in CI."""
    try:
        return mysql_server({**os.environ, **WITHOUT_DOCKER}, own=True)
    except NoMySQL:
        if os.environ.get("CI") == "true":
            raise
        pytest.skip("needs a MySQL outside Docker: mysqld on the PATH, or apt or conda to download it")


@cache
def local_program() -> MysqldProgram:
    """The mysqld of such a server."""
    with local_server() as server:
        assert isinstance(server.control, MysqldProcess)
        return server.control.program


def need_apt(package: str) -> debian.AptFacts:
    """What a download of this package needs. If this machine lacks it, skip the running test, except in CI."""
    facts = debian.read_facts(os.environ)
    if (obstacle := facts.obstacle()) and os.environ.get("CI") != "true":
        pytest.skip(f"needs apt to download {package}: {obstacle}")
    return facts

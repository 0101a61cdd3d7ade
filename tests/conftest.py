"""Fixtures for every test that needs a real MySQL. If they cannot get one, the tests fail; they are not skipped."""

from __future__ import annotations

import os
from pathlib import Path
from typing import TYPE_CHECKING

import hypothesis
import pytest

from orbit.sandbox import MySQLServer, mysql_server
from orbit.sandbox.mysql.cache import CACHE_VARIABLE, cache_root
from tests.support.database.in_memory import cache_in_memory
from tests.support.database.seekdb import seekdb
from tests.support.database.servers import ReceiverDSNs, receiver_accounts
from tests.support.platform.databases import fresh_platform
from tests.support.processes.reports import forget_closed_reports, report_sections

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterator

    from orbit.mysql.dsn import DSN

pytest_plugins = (
    "tests.support.browser",  # chromium
    "tests.support.database.lanes",  # lane_db
    "tests.support.database.proxied",  # table
    "tests.support.database.start_limit",
    "tests.support.database.summary",  # note_server
    "tests.support.jitter",  # --jitter; before the next one, which imports it
    "tests.support.event_loop",
    "tests.support.markers",
    "tests.support.platform.nodes",  # node, credentials, api
    "tests.support.platform.spans",  # spans
    "tests.support.processes.leftovers",
    "tests.support.processes.sandbox_runs",  # runs
    "tests.support.receiver.fixtures.database",  # receiver
    "tests.support.remembered",  # remembered
    "tests.support.session_factories",
    "tests.support.wire.reserved_names",
)

# The same examples in every run, and no failure because the machine is slow.
hypothesis.settings.register_profile(
    "suite",
    derandomize=True,
    database=None,
    deadline=None,
    suppress_health_check=[hypothesis.HealthCheck.too_slow],
)
# `nox -s fuzz`: many more examples, and other ones each time.
hypothesis.settings.register_profile(
    "fuzz", parent=hypothesis.settings.get_profile("suite"), max_examples=5_000, derandomize=False
)
hypothesis.settings.load_profile(os.environ.get("HYPOTHESIS_PROFILE", "suite"))


def pytest_configure() -> None:
    os.environ[CACHE_VARIABLE] = str(cache_in_memory(cache_root(os.environ)))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if report.failed:
        report.sections += report_sections()
    if report.when == "teardown":
        forget_closed_reports()
    return report


@pytest.fixture(scope="session")
def mysql(pytestconfig: pytest.Config, note_server: Callable[[MySQLServer], None]) -> Iterator[MySQLServer]:
    """One MySQL server for the whole session. Tests never stop it; see `own_mysql`."""
    program = pytestconfig.getoption("--seekdb")
    with seekdb(program) if program else mysql_server(os.environ) as server:
        note_server(server)
        yield server


@pytest.fixture
def own_mysql(note_server: Callable[[MySQLServer], None]) -> Iterator[MySQLServer]:
    """A server for this test only. The test can kill, pause and restart it with `.control`."""
    with mysql_server(os.environ, own=True) as server:
        note_server(server)
        yield server


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--seekdb", type=Path, help="use this program instead of MySQL; see `nox -s oceanbase`")


@pytest.fixture(scope="session")
def receiver_server(mysql: MySQLServer) -> MySQLServer:
    """The server for the databases of receivers."""
    return mysql


@pytest.fixture
def receiver_dsns(receiver_server: MySQLServer) -> Iterator[ReceiverDSNs]:
    """A fresh, empty receiver database with its accounts."""
    database = receiver_server.create_database("receiver")
    yield receiver_accounts(receiver_server, database)
    receiver_server.drop_database(database)


@pytest.fixture(scope="module")
def platform_dsn(mysql: MySQLServer) -> Iterator[DSN]:
    """A migrated platform database for one test file. Each test bootstraps its own names in it."""
    with fresh_platform(mysql) as dsn:
        yield dsn

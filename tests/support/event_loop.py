"""The event loop of the tests. Each test file has its own, and nothing may block it."""

from __future__ import annotations

import asyncio
import gc
from typing import TYPE_CHECKING

import pymysql
import pytest

from orbit.runtime.garbage import collect_less_often
from tests.support.jitter import UnevenSelector
from tests.support.logs import forget_logging
from tests.support.timeouts import RecordingLoop

if TYPE_CHECKING:
    from collections.abc import Iterator


def _uneven_loop() -> RecordingLoop:
    return RecordingLoop(UnevenSelector())


def pytest_asyncio_loop_factories(config: pytest.Config):
    return {"recording": _uneven_loop if config.getoption("--jitter") else RecordingLoop}


def pytest_collection() -> None:
    gc.disable()  # nearly all that imports create stays, so collections would only walk it again and again


def pytest_collection_finish() -> None:
    gc.enable()
    # A full garbage collection would otherwise look at thousands of collected tests, and stall the loop meanwhile.
    collect_less_often()


@pytest.fixture(scope="module", autouse=True)
def _nothing_left_open() -> Iterator[None]:
    """Let the warning about a socket or a coroutine that was left behind fail its own file, and not a later one."""
    yield
    gc.collect()


@pytest.fixture(scope="module", autouse=True)
def _logs_unconfigured() -> Iterator[None]:
    """After `capture_logs`, structlog counts as configured, and the nodes of later files would log to stdout."""
    yield
    forget_logging()


@pytest.fixture(scope="session", autouse=True)
def _no_blocking_sql() -> Iterator[None]:
    """Fail a test that uses the blocking driver on the loop which also serves its nodes and proxies."""
    send = pymysql.Connection._execute_command

    def checked(connection, *command):
        if isinstance(asyncio._get_running_loop(), RecordingLoop):
            pytest.fail("blocking SQL on the event loop; use tests.support.database.admin or asyncio.to_thread")
        return send(connection, *command)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(pymysql.Connection, "_execute_command", checked)
        yield

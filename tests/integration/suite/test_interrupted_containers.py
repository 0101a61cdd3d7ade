"""Without Ryuk, an interrupted run of pytest removes its own containers, and no others."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

import pytest

from tests.support.checkout import ROOT
from tests.support.database.docker_engine import Engine, engine_or_skip
from tests.support.database.docker_images import add_mysql

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

pytestmark = [pytest.mark.long, pytest.mark.timeout(600)]

# The run signals its own process group, as a terminal would.
TESTS = """
import os, pathlib, signal
from orbit.sandbox import mysql_server
from orbit.sandbox.mysql import container

def interrupt(*_):
    pathlib.Path("interrupted").touch()
    os.killpg(0, signal.Signals[os.environ["SIGNAL"]])
    signal.pause()

def test_with_a_container():
    if os.environ["STAGE"] == "starting":
        container.read_version = interrupt
    with mysql_server() as server:
        assert isinstance(server.control, container.MySQLContainer)
        interrupt()
"""


@pytest.fixture(scope="module")
def engine() -> Iterator[Engine]:
    with engine_or_skip() as engine:
        add_mysql(engine)
        engine.run("docker", "create", "--label=org.testcontainers.session-id=another-run", "mysql:8.4")
        yield engine


@pytest.mark.parametrize(("name", "stage"), [("SIGINT", "starting"), ("SIGHUP", "starting"), ("SIGTERM", "running")])
def test_an_interrupted_run_leaves_no_container(engine: Engine, tmp_path: Path, name: str, stage: str) -> None:
    others = engine.leftovers()
    (tmp_path / "test_inner.py").write_text(TESTS)
    engine.run(
        *("sh", "-c", '! setsid --wait env --default-signal "$@"', "sh", sys.executable, "-m", "pytest"),
        *("--disable-plugin-autoload", "-p", "xdist", "-p", "tests.support.processes.leftovers", "--numprocesses=1"),
        folder=tmp_path,
        PYTHONPATH=str(ROOT),
        SIGNAL=name,
        STAGE=stage,
    )
    assert (tmp_path / "interrupted").exists()
    assert engine.leftovers() == others

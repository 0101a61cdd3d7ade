"""A plugin of pytest that says in the summary where MySQL came from, and why no preferred way was taken."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit.sandbox import MySQLServer

_NOTES = pytest.StashKey[list[str]]()


def pytest_configure(config: pytest.Config) -> None:
    config.stash[_NOTES] = []
    if hasattr(config, "workeroutput"):  # xdist sends it to the controller when the worker ends
        config.workeroutput["mysql"] = config.stash[_NOTES]


@pytest.fixture(scope="session")
def note_server(pytestconfig: pytest.Config) -> Callable[[MySQLServer], None]:
    """A function that adds a server to the summary."""

    def note(server: MySQLServer) -> None:
        # Without their ports, the servers of one kind share a line.
        way = server.way if server.control is None else server.way.rsplit(" at ", 1)[0]
        lines = [f"MySQL: {way}", *(f"  instead of {other}" for other in server.passed_over)]
        pytestconfig.stash[_NOTES].append("\n".join(lines))

    return note


@pytest.hookimpl(optionalhook=True)
def pytest_testnodedown(node: Any) -> None:
    """Keep what a worker has sent. A crashed worker has sent nothing."""
    node.config.stash[_NOTES].extend(getattr(node, "workeroutput", {}).get("mysql", ()))


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    for note in sorted(set(config.stash[_NOTES])):
        terminalreporter.write_line(note)

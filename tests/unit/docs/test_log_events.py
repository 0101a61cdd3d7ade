"""The log events of a receiver and a node keep their names, and the manual only explains events that exist."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from docs.site import log_events, metrics
from receiver.core.inbox.outcome import Outcome
from tests.support.checkout import ROOT


@pytest.fixture(scope="module")
def packages():
    """A fixture, because parsing all sources takes a second or two, and each of xdist's processes imports this file."""
    return {
        package: events
        for folder in log_events.SOURCES.values()
        for package, events in log_events.by_package(folder).items()
    }


@pytest.fixture(scope="module")
def logged(packages):
    return {event for events in packages.values() for event in events}


@pytest.mark.medium
def test_the_events_are_the_stable_ones(logged) -> None:
    """Users alert on these names. Add a new event to the file, and never rename one."""
    assert set(Path(__file__).with_name("stable_log_events.txt").read_text().splitlines()) == logged


@pytest.mark.medium
def test_the_page_only_explains_events_that_exist(logged) -> None:
    table = (ROOT / "docs/reference/metrics.md").read_text().split("\n## Log events\n")[1].split("\n## ")[0]
    cells = re.findall(r"^\| (`.*?) \|", table, re.MULTILINE)
    explained = {event for cell in cells for event in re.findall(r"`([^`]+)`", cell)}
    assert explained
    assert explained <= logged


@pytest.mark.medium
def test_the_list_of_events_has_each_with_its_package(packages, logged) -> None:
    page = log_events.render()
    assert all(f"`{event}`" in page for event in logged)
    assert log_events.EXPLAINED_IN.keys() <= packages.keys()


def test_the_list_of_metrics_has_every_outcome() -> None:
    assert f"| counter | Events by outcome: {', '.join(Outcome)}. |" in metrics.render()

"""`make chaos` with every fault once: everything fails by a fixed plan, and the checker finds nothing wrong."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from tests.compat.releases import NEWEST
from tests.support.chaos import hostages, submissions
from tests.support.chaos.faults import CATALOGUE
from tests.support.chaos.run import chaos
from tests.support.chaos.schedule import EVERY_S, FIRST_S
from tests.support.chaos.vices import LIMIT_S

if TYPE_CHECKING:
    from pathlib import Path

SEED = 1
SECONDS = FIRST_S + EVERY_S * len(CATALOGUE)
EVENTS = 150


@pytest.mark.long
@pytest.mark.timeout(1200)  # it takes about 270 s of CPU, and has only half a core beside other tests
async def test_whatever_fails_every_event_is_applied_once_and_acknowledged_after_its_commit(tmp_path: Path) -> None:
    run = await chaos(SEED, SECONDS, tmp_path, print, least_tasks=EVENTS + 1)

    assert run.violations == {}
    assert run.fired == len(run.planned)
    assert {one.name for one in run.planned} == CATALOGUE.keys()
    # Otherwise, the run would prove little.
    assert run.history is not None
    assert len(run.history.sent) > EVENTS
    assert run.history.orders.committed
    assert run.rolled_back
    assert len(run.history.final.bookings) >= len(run.tasks)


@pytest.mark.long
@pytest.mark.timeout(600)
async def test_an_app_in_receiver_work_has_each_row_once_although_it_is_killed(tmp_path: Path) -> None:
    run = await chaos(SEED, 12, tmp_path, print, only="kill a receiver", handler="app")

    assert run.violations == {}
    assert run.fired == len(run.planned) > 0
    assert run.history is not None
    assert run.history.final.bookings


@pytest.mark.long
@pytest.mark.timeout(600)
async def test_a_workers_own_submissions_survive_every_fault_beside_the_newest_release(tmp_path: Path) -> None:
    seconds = FIRST_S + submissions.EVERY_S * len(submissions.CATALOGUE)
    run = await chaos(SEED, seconds, tmp_path, print, only="task.submit", handler="app", beside=NEWEST)

    assert run.violations == {}
    assert run.fired == len(run.planned)
    assert {one.name for one in run.planned} == submissions.CATALOGUE.keys()
    assert run.work["started_at_once"]
    assert run.work["calls_old"]


@pytest.mark.long
@pytest.mark.timeout(600)
async def test_tasks_that_hang_crash_or_leak_harm_no_other_and_end_with_their_lease(tmp_path: Path) -> None:
    seconds = FIRST_S + hostages.EVERY_S * len(hostages.CATALOGUE)
    run = await chaos(SEED, seconds, tmp_path, print, only="hostage", handler="processes")

    assert run.violations == {}
    assert run.fired == len(run.planned)
    assert {one.name for one in run.planned} == hostages.CATALOGUE.keys()
    assert run.history is not None
    assert any(attempt.limit_s == LIMIT_S for attempt, _, _ in run.history.attempts())
    # Otherwise, a fault would excuse every attempt, and no child would have to be replaced.
    assert sum(not hit for _, _, hit in run.history.attempts()) > 100
    assert len({call.process for call in run.history.calls}) < len(run.history.calls) / 2

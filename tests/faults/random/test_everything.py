"""`make chaos` for 90 seconds: everything fails by a fixed plan, and the checker finds nothing wrong."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from tests.support.chaos.faults import CATALOGUE
from tests.support.chaos.run import chaos

if TYPE_CHECKING:
    from pathlib import Path

SEED = 1
SECONDS = 90.0


@pytest.mark.long
@pytest.mark.timeout(600)
async def test_whatever_fails_every_event_is_applied_once_and_acknowledged_after_its_commit(tmp_path: Path) -> None:
    run = await chaos(SEED, SECONDS, tmp_path, print)

    assert run.violations == {}
    assert run.fired == len(run.planned)
    assert {one.name for one in run.planned} == CATALOGUE.keys()
    # Otherwise, the run would prove little.
    assert run.history is not None
    assert len(run.history.sent) > 150
    assert len(run.history.final.bookings) >= len(run.tasks)

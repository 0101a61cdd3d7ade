"""Which due occurrences become tasks."""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import Any

import pytest

from orbit.server.decide.schedule import WALK, turn

FIRST = datetime.fromisoformat("2026-01-01")
MINUTE = timedelta(minutes=1)


@pytest.fixture(params=[{"cron": "* * * * *", "zone": "UTC"}, {"cron": None, "every_ms": 60_000}])
def row(request: pytest.FixtureRequest) -> dict[str, Any]:
    return {"next_at": FIRST, "catch_up_limit": 3, **request.param}


@pytest.mark.parametrize(
    ("case", "late_s", "expected"),
    [  # the minutes that run, the missed, those that overlap, and the next minute
        ("LATEST SKIP free", 0, ([0], 0, 0, 1)),
        ("LATEST SKIP busy", 0, ([], 0, 1, 1)),
        ("LATEST ALLOW busy", 0, ([0], 0, 0, 1)),
        ("LATEST SKIP free", 570, ([9], 9, 0, 10)),
        ("LATEST SKIP busy", 570, ([], 9, 1, 10)),
        ("NONE SKIP free", 30, ([0], 0, 0, 1)),
        ("NONE SKIP free", 570, ([], 10, 0, 10)),
        ("NONE SKIP free", 541, ([9], 9, 0, 10)),
        ("ALL ALLOW busy", 570, ([7, 8, 9], 7, 0, 10)),
        ("ALL SKIP free", 570, ([7], 7, 0, 8)),
        ("ALL SKIP busy", 570, ([], 7, 0, 7)),
        ("ALL SKIP busy", 0, ([], 0, 1, 1)),
    ],
)
def test_a_turn(row: dict[str, Any], case: str, late_s: int, expected: object) -> None:
    row["catch_up"], row["overlap"], last = case.split()
    now = FIRST + timedelta(seconds=late_s)
    made = turn(row, now, busy=last == "busy", room=100)
    run = [(one - FIRST) / MINUTE for one in made.run]
    assert (run, made.missed, made.overlap, (made.next_at - FIRST) / MINUTE) == expected
    assert made.due_at > now


def test_a_long_downtime_takes_short_turns_and_counts_everything(row: dict[str, Any]) -> None:
    row |= {"catch_up": "ALL", "overlap": "ALLOW"}
    now, run, missed = FIRST + 5_000 * MINUTE, list[datetime](), 0
    while row["next_at"] <= now:
        made = turn(row, now, busy=False, room=2)
        assert made.walked <= WALK
        assert len(made.run) <= 2
        run, missed, row["next_at"] = [*run, *made.run], missed + made.missed, made.next_at
    assert (run, missed) == ([now - 2 * MINUTE, now - MINUTE, now], 4_998)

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
    return {"next_at": FIRST, "catch_up_limit": 3, "catch_up_until": None, **request.param}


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
    made = turn(row, now, busy_since=FIRST if last == "busy" else None, room=100)
    run = [(one - FIRST) / MINUTE for one in made.run]
    assert (run, made.missed, made.overlap, (made.next_at - FIRST) / MINUTE) == expected
    assert made.due_at > now


def test_a_long_downtime_takes_short_turns_and_counts_everything(row: dict[str, Any]) -> None:
    row |= {"catch_up": "ALL", "overlap": "ALLOW"}
    now, run, missed = FIRST + 5_000 * MINUTE, list[datetime](), 0
    while row["next_at"] <= now:
        made = turn(row, now, busy_since=None, room=2)
        assert made.walked <= WALK
        assert len(made.run) <= 2
        run, missed, row["next_at"] = [*run, *made.run], missed + made.missed, made.next_at
    assert (run, missed) == ([now - 2 * MINUTE, now - MINUTE, now], 4_998)


@pytest.mark.parametrize("task_minutes", [10, 1_500])
def test_slow_tasks_get_to_the_end_of_catching_up(row: dict[str, Any], task_minutes: int) -> None:
    row |= {"catch_up": "ALL", "overlap": "SKIP"}
    now, lasts = FIRST + 9.5 * MINUTE, task_minutes * MINUTE
    started, run, turns = now - lasts, list[datetime](), []
    while len(run) < 4:
        made = turn(row, now, busy_since=started if now < started + lasts else None, room=100)
        if row["catch_up_until"] and len(run) < 3 and not made.run:
            assert made.walked == 0
        row |= {"next_at": made.next_at, "due_at": made.due_at, "catch_up_until": made.catch_up_until}
        started, now = now if made.run else started, made.due_at
        run += made.run
        turns.append(made)
    assert run == [FIRST + 7 * MINUTE, FIRST + 8 * MINUTE, FIRST + 9 * MINUTE, started]
    assert sum(one.missed for one in turns) == 7
    assert sum(one.overlap for one in turns) == (row["next_at"] - FIRST) / MINUTE - 7 - 4
    assert len(turns) < 3 * task_minutes + 60


def test_a_second_downtime_is_caught_up_too(row: dict[str, Any]) -> None:
    row |= {"catch_up": "ALL", "overlap": "SKIP", "catch_up_until": FIRST, "due_at": FIRST + MINUTE}
    made = turn(row, FIRST + 9 * MINUTE, busy_since=None, room=100)
    assert (made.run, made.overlap, made.catch_up_until) == ([FIRST + 7 * MINUTE], 0, FIRST + 9 * MINUTE)


@pytest.mark.parametrize("stall_s", [1, 4, 6])
def test_a_short_stall_is_caught_up_like_a_long_one(stall_s: int) -> None:
    row: dict[str, Any] = {"cron": None, "every_ms": 1_000, "catch_up": "ALL", "catch_up_limit": 100, "overlap": "SKIP"}
    row |= {"next_at": FIRST, "catch_up_until": None}
    due = [FIRST + timedelta(seconds=one) for one in range(stall_s + 1)]
    now, run = due[-1], list[datetime]()
    while row["next_at"] <= due[-1]:
        made = turn(row, now, busy_since=None, room=100)
        row |= {"next_at": made.next_at, "due_at": made.due_at, "catch_up_until": made.catch_up_until}
        now, run = made.due_at, [*run, *made.run]
    assert (run, row["catch_up_until"]) == (due, None)

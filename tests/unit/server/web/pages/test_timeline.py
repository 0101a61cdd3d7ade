"""Where the attempts of a task are on the scale."""

from __future__ import annotations

from datetime import datetime, timedelta

from orbit.protocol.worker.attempt import Decision
from orbit.server.web.pages.timeline import DECISIONS, WIDTH, Attempt, lines

BEGIN = datetime.fromisoformat("2026-01-31T08:00:00")


def at(seconds: float) -> datetime:
    return BEGIN + timedelta(seconds=seconds)


def attempt(leased: float, started: float | None, ended: float | None) -> Attempt:
    began, over = (None if one is None else at(one) for one in (started, ended))
    return Attempt(1, "RUNNING", "0" * 32, at(leased), at(leased + 30), began, over, None, None, None, 0)


def test_the_scale_ends_with_the_last_attempt() -> None:
    first, second = lines([attempt(0, 10, 50), attempt(50, None, 100)], BEGIN, at(1000))
    assert (first.had_at, first.had_for, first.ran_at, first.ran_for, first.seconds) == (0, 500, 100, 400, 40)
    assert (second.had_at, second.had_for, second.ran_for, second.seconds) == (500, 500, 0, None)


def test_one_that_runs_reaches_until_now() -> None:
    (line,) = lines([attempt(50, 50, None)], BEGIN, at(100))
    assert (line.ran_at, line.ran_for, line.seconds) == (500, 500, 50)


def test_nothing_leaves_the_scale() -> None:
    # Clocks differ, and an attempt can be too short to be seen.
    for line in lines([attempt(-5, -5, 0), attempt(0, 0, 0), attempt(100, 100, 100)], BEGIN, at(100)):
        assert 0 <= line.had_at <= line.had_at + line.had_for <= WIDTH
        assert line.had_for > 0


def test_every_decision_is_explained() -> None:
    assert DECISIONS.keys() == set(Decision)

"""What `status` and the page call a problem."""

from __future__ import annotations

import pytest

from orbit.sdk import DeliveryState
from receiver.inbox.outcome import Outcome
from receiver.observe.backlog import Backlog
from receiver.observe.problems import problems
from receiver.observe.tally import Tally
from tests.support.checkout import ROOT

FINE = dict.fromkeys(("database", "orbit", "outage", "handler", "draining"))
IDLE = Backlog(True, 64, dict.fromkeys(DeliveryState, 0), 0.0, [])
ID = "0" * 32


def test_there_are_none_while_everything_works() -> None:
    assert problems(FINE, None, IDLE, Tally(), ID) == []


def test_urgent_ones_come_first_and_each_has_a_section_in_the_runbook(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Tally, "oldest_doubt_s", 100.0)
    tally = Tally()
    tally.refuse(ID, None, Outcome.INVALID, "because")
    paused = IDLE._replace(enabled=False, deliveries=dict.fromkeys(DeliveryState, 64))
    late = IDLE._replace(behind_s=1000.0)
    found = [
        *problems(dict.fromkeys(FINE, "a reason"), None, paused, tally, ID),
        *problems(FINE | {"outage": "a reason"}, None, late, tally, ID),
        *problems(FINE, None, "no answer", Tally(), ID),
    ]
    assert len({one.title for one in found}) == 11
    first = found[:8]
    assert [one.urgent for one in first] == sorted((one.urgent for one in first), reverse=True)
    page = (ROOT / "docs/operations.md").read_text()
    sections = {one.section for one in found} - {None}
    assert len(sections) >= 6
    assert {name for name in sections if f"\n### {name}\n" not in page} == set()


def test_the_quarantine_knows_better_which_events_wait() -> None:
    tally = Tally()
    tally.refuse(ID, None, Outcome.EVENT_CONFLICT, "because")
    assert problems(FINE, None, IDLE, tally, ID, quarantined=0) == []
    (found,) = problems(FINE, None, IDLE, tally, ID, quarantined=2)
    assert found.title == "2 refused events wait for a person"
    assert f"\n### {found.section}\n" in (ROOT / "docs/operations.md").read_text()


def test_repeated_deliveries_are_a_problem_unless_refused_events_explain_them() -> None:
    repeated = IDLE._replace(again=[ID])
    for quarantined, sources in ((0, ["Orbit"]), (1, ["database"]), (IDLE.window, ["database", "Orbit"])):
        assert [one.source for one in problems({}, None, repeated, Tally(), ID, quarantined=quarantined)] == sources


def test_one_cause_is_one_problem() -> None:
    tally = Tally()
    tally.refuse(ID, None, Outcome.HANDLER_FAILED, "KeyError at shop.py:7")
    failing = FINE | {"handler": "your handler fails: KeyError at shop.py:7"}
    (found,) = problems(failing, None, IDLE, tally, ID)
    assert "KeyError at shop.py:7" in found.advice
    assert "restart the receiver" in found.advice
    # If Orbit cannot be reached, it cannot say what is waiting either.
    assert len(problems(FINE | {"orbit": "not connected"}, None, "no answer", Tally(), ID)) == 1
    assert len(problems(FINE | {"outage": "a reason"}, "cannot connect", IDLE, Tally(), ID)) == 1

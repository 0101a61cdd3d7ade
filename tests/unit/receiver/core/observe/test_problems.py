"""What `status` and the page call a problem."""

from __future__ import annotations

import shlex
from collections import Counter

from orbit.sdk import DeliveryState
from receiver.core.observe.backlog import Backlog
from receiver.core.observe.failed import FailedCounts
from receiver.core.observe.problems import find_problems
from receiver.core.observe.unanswered import Unanswered
from tests.support.checkout import ROOT

FINE = dict.fromkeys(("database", "orbit", "outage", "handler", "draining"))
IDLE = Backlog(True, 64, dict.fromkeys(DeliveryState, 0), 0.0, 0.0, [], FailedCounts())
ID = "0" * 32
CAUSE = "handler_failed: KeyError at /it's/$shop.py:7"


def failing(*causes, **counts):
    return IDLE._replace(failed=FailedCounts(by_cause=Counter(causes), **counts))


def refused(count, **counts):
    return failing(*["invalid"] * count, only_quarantined=Counter(invalid=count), **counts)


def test_there_are_none_while_everything_works() -> None:
    assert find_problems(FINE, None, IDLE, ID) == []


def test_urgent_ones_come_first_and_each_has_a_section_in_the_runbook() -> None:
    expired = Counter({None: 60, "invalid": 4})
    paused = failing(*expired.elements(), expired=expired, unfinished_discards=1)._replace(enabled=False)
    found = [
        *find_problems(dict.fromkeys(FINE, "a reason"), None, paused, ID, doubt_s=100.0),
        *find_problems(FINE | {"outage": "a reason"}, None, refused(1), ID),
        *find_problems(FINE, None, IDLE._replace(overdue_s=1000.0), ID),
        *find_problems(FINE, None, Unanswered("no answer"), ID),
    ]
    assert len({one.title for one in found}) == 13
    first = found[:9]
    assert [one.urgent for one in first] == sorted((one.urgent for one in first), reverse=True)
    page = (ROOT / "docs/operations.md").read_text()
    sections = {one.section for one in found} - {None}
    assert len(sections) >= 6
    assert {name for name in sections if f"\n### {name}\n" not in page} == set()


def test_an_incomplete_count_says_why() -> None:
    (found,) = find_problems(FINE, None, refused(1000, uncounted="Orbit has stopped counting"), ID)
    assert found.title == "1,000 refused events wait for a person"
    assert "Orbit has stopped counting, and the quarantine keeps at most 1,000" in found.advice


def test_repeated_deliveries_are_a_problem_unless_refused_events_explain_them() -> None:
    for quarantined, sources in ((0, ["Orbit"]), (1, ["database"])):
        assert [one.source for one in find_problems({}, None, refused(quarantined)._replace(again=[ID]), ID)] == sources


def test_the_advice_for_old_events_depends_on_whether_others_are_stored() -> None:
    late = IDLE._replace(overdue_s=1000.0)
    assert "too slowly" in find_problems({}, None, late, ID, storing=True)[0].advice
    assert "restart one that hangs" in find_problems({}, None, late, ID)[0].advice


def test_one_cause_is_one_problem() -> None:
    broken = FINE | {"handler": "your handler fails: KeyError at shop.py:7"}
    (found,) = find_problems(broken, None, refused(3), ID)
    assert "KeyError at shop.py:7" in found.advice
    many = Counter({CAUSE: 1500})
    stopped = failing(*many.elements(), expired=many)._replace(
        deliveries={DeliveryState.EXPIRED: 1500}, overdue_s=1000.0
    )
    (found,) = find_problems(broken, None, stopped, ID, quarantined=1000)
    assert found.title == f"1,500 results cannot be stored: {CAUSE}"
    for said in ("No other events are sent", "at least 3 new events in a row", "restart the workers"):
        assert said in found.advice
    assert shlex.split(found.command) == ["receiver", "quarantine", "redeliver", "--cause", CAUSE]
    # If Orbit cannot be reached, it cannot say what is waiting either.
    assert len(find_problems(FINE | {"orbit": "not connected"}, None, Unanswered("no answer"), ID)) == 1
    assert len(find_problems(FINE | {"outage": "a reason"}, "cannot connect", IDLE._replace(overdue_s=1000.0), ID)) == 1


def test_a_worker_that_cannot_run_tasks_is_a_problem_unless_another_explains_it() -> None:
    stalled = FINE | {"worker": "its event loop is blocked"}
    (found,) = find_problems(stalled, None, IDLE, ID)
    assert found.urgent
    assert "event loop is blocked" in found.advice
    for other in ("orbit", "draining"):
        assert [one.source for one in find_problems(stalled | {other: "why"}, None, IDLE, ID)] == [f"receiver: {other}"]
    # Results do not wait for the worker, so it is no excuse for late ones.
    assert len(find_problems(stalled, None, IDLE._replace(overdue_s=1000.0), ID)) == 2


def test_after_a_restore_the_replay_comes_before_any_decision_about_refused_events() -> None:
    replay, quarantine = find_problems(FINE, None, refused(5), ID, missing=5)
    assert replay.command == "receiver replay --missing"
    assert "replay" in quarantine.advice
    assert "replay" not in find_problems(FINE, None, refused(5), ID)[0].advice


def test_failures_and_delays_during_a_restore_do_not_ask_for_a_restart() -> None:
    for backlog in (IDLE._replace(overdue_s=1000.0), failing(CAUSE)):
        for checks in (FINE, FINE | {"handler": "your handler fails"}):
            (found,) = find_problems(checks, None, backlog, ID, quarantined=3, paused=True)
            assert found.command == "receiver replay --missing"


def test_results_that_are_sent_in_vain_are_one_problem_unless_others_are_stored() -> None:
    in_vain = IDLE._replace(is_sent_in_vain=True)
    (found,) = find_problems({}, None, in_vain._replace(again=[ID], overdue_s=1000.0), ID)
    assert (found.urgent, found.section) == (True, "ReceiverCannotStore")
    assert find_problems({}, None, in_vain, ID, storing=True) == []
    assert [one.source for one in find_problems({"outage": "a reason"}, None, in_vain, ID)] == ["receiver: outage"]


def test_a_failure_of_the_database_does_not_point_to_the_quarantine() -> None:
    for cause in ("unavailable", "unconfirmed", "unavailable: connection lost"):
        (found,) = find_problems(FINE, None, failing(cause), ID)
        assert (found.link, found.tasks, "quarantine" in found.advice) == (None, None, False)


def test_the_quarantine_is_reported_even_if_it_could_not_be_counted_with_orbit() -> None:
    for backlog in (Unanswered("no answer"), failing(uncounted="The quarantine could not be read")):
        assert "3 refused events" in find_problems(FINE, None, backlog, ID, quarantined=3)[0].title


def test_causes_whose_results_are_all_due_are_one_problem_without_a_command() -> None:
    due = Counter({"a": 700, "b": 361, CAUSE: 1})
    draining = failing(*due.elements(), CAUSE, due=due)
    stuck, retried = find_problems(FINE, None, draining, ID)
    assert ("2 results" in stuck.title, CAUSE in shlex.split(stuck.command)) == (True, True)
    assert ("1,061" in retried.title, retried.command, retried.urgent) == (True, None, False)
    for backlog in (draining._replace(enabled=False), draining._replace(is_unattended=True)):
        assert "being retried" not in str(find_problems(FINE, None, backlog, ID))

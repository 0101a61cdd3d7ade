"""Orbit's counts and the quarantine's entries count each failed result once, under its last cause."""

from types import SimpleNamespace

import pytest
from msgspec import UNSET

from orbit.sdk import DeliveryState
from receiver.core.observe.failed import FailedCounts

OLD, NEW = "handler_failed: KeyError at a.py:1", "handler_failed: ValueError at a.py:2"


def entry(cause, delivery_id="d", *, is_retry_requested=False):
    return SimpleNamespace(delivery_id=delivery_id, event_id="e", cause=cause, is_retry_requested=is_retry_requested)


def delivery(state, cause=UNSET, **flags):
    flags = dict.fromkeys(("missed", "held", "discarded"), UNSET) | flags
    return SimpleNamespace(delivery_id="d", event_id="e", state=DeliveryState(state), cause=cause, **flags)


def count(waiting, entries=(), deliveries=(), due=0):
    groups = [
        SimpleNamespace(cause=cause, waiting=number, due=due, discarded=cause == "discarded")
        for cause, number in waiting.items()
    ]
    counts = FailedCounts.in_orbit(groups, [one for one in deliveries if one.state is DeliveryState.EXPIRED])
    counts.note_entries(entries, deliveries)
    return counts


CASES = {
    "only in Orbit": ({OLD: 2000, "discarded": 3, "retry": 5}, [], [delivery("EXPIRED")], {OLD: 2000, None: 1}, 0),
    "in both": ({OLD: 2000}, [entry(OLD)], [delivery("LEASED", OLD)], {OLD: 2000}, 0),
    "another cause in a requested retry": ({OLD: 1}, [entry(NEW)], [delivery("LEASED", OLD)], {NEW: 1}, 0),
    "refused by a replay": ({OLD: 1}, [entry(OLD)], [delivery("ACKED")], {OLD: 2}, 1),
    "refused by a replay while it is failing": (
        {OLD: 1},
        [entry(NEW, "e"), entry(OLD)],
        [delivery("LEASED", OLD)],
        {NEW: 1},
        0,
    ),
    "from before the subscription": ({}, [entry(OLD)], [], {OLD: 1}, 1),
    "held for a replay": ({}, [entry(OLD)], [delivery("LEASED", held=True)], {OLD: 1}, 1),
    "held after a failure": ({OLD: 1}, [entry(NEW)], [delivery("LEASED", OLD, held=True)], {NEW: 1}, 1),
    "missed in a closing": ({}, [entry(OLD)], [delivery("DISCARDED", missed=True)], {OLD: 1}, 1),
    "discarded in Orbit": ({}, [entry(OLD)], [delivery("DISCARDED", OLD, discarded=True)], {}, 0),
    "has since asked for a retry": ({"retry": 1}, [entry(OLD)], [delivery("LEASED", "retry")], {}, 0),
    "expired without a cause": ({}, [entry(OLD)], [delivery("EXPIRED")], {OLD: 1}, 0),
    "made due without its cause": ({}, [entry(OLD)], [delivery("PENDING")], {OLD: 1}, 0),
}


@pytest.mark.parametrize(("waiting", "entries", "deliveries", "by_cause", "apart"), CASES.values(), ids=CASES)
def test_each_result_counts_once(waiting, entries, deliveries, by_cause, apart):
    counts = count(waiting, entries, deliveries)
    assert (dict(counts.by_cause), counts.only_quarantined.total()) == (by_cause, apart)


def test_an_expired_result_stays_expired_under_its_new_cause():
    assert +count({}, [entry(NEW)], [delivery("EXPIRED", OLD)]).expired == {NEW: 1}


@pytest.mark.parametrize(("state", "due_in_orbit"), [("LEASED", 0), ("PENDING", 1)])
def test_a_requested_retry_is_due_once(state, due_in_orbit):
    counts = count({OLD: 5}, [entry(OLD, is_retry_requested=True)], [delivery(state, OLD)], due=due_in_orbit)
    assert (counts.total, counts.due[OLD]) == (5, 1)


@pytest.mark.parametrize(
    "one", [delivery("LEASED", OLD), delivery("EXPIRED", OLD), delivery("PENDING", "discarded", discarded=True)]
)
def test_a_discard_that_orbit_has_not_finished_is_no_failure(one):
    counts = count({} if one.state is DeliveryState.EXPIRED else {one.cause: 1}, deliveries=[one])
    counts.note_discards([one])
    assert (counts.total, counts.expired.total(), counts.unfinished_discards) == (0, 0, 1)

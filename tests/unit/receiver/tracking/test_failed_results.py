"""Orbit's counts and the quarantine's entries count each failed result once."""

from types import SimpleNamespace

import pytest
from msgspec import UNSET

from orbit.sdk import DeliveryState
from receiver.tracking.failed_results import count_by_cause

OLD, NEW = "handler_failed: KeyError at a.py:1", "handler_failed: ValueError at a.py:2"
CASES = {
    "only in Orbit": ({OLD: 2000, None: 1, "discarded": 3}, None, None, {"KeyError at a.py:1": 2000, "unknown": 1}),
    "in both": ({OLD: 2000}, OLD, ("LEASED", OLD), {"KeyError at a.py:1": 2000}),
    "another cause in a requested retry": ({OLD: 1}, NEW, ("LEASED", OLD), {"ValueError at a.py:2": 1}),
    "refused by a replay": ({OLD: 1}, OLD, ("ACKED", UNSET), {"KeyError at a.py:1": 2}),
    "from before the subscription": ({}, OLD, None, {"KeyError at a.py:1": 1}),
    "expired under an older release": ({None: 1}, OLD, ("EXPIRED", UNSET), {"KeyError at a.py:1": 1}),
    "failed since Orbit has counted": ({}, OLD, ("LEASED", OLD), {"KeyError at a.py:1": 1}),
}


@pytest.mark.parametrize(("failing", "entry_cause", "delivery", "counts"), CASES.values(), ids=CASES)
def test_each_result_counts_once(failing, entry_cause, delivery, counts):
    entries = [SimpleNamespace(delivery_id="d", cause=entry_cause)] if entry_cause else []
    deliveries = {"d": SimpleNamespace(state=DeliveryState(delivery[0]), cause=delivery[1])} if delivery else {}
    assert count_by_cause(failing, entries, deliveries) == counts

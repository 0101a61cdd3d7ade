"""No advice sends the user of an embedded Orbit to something that only a separate one has."""

import re
from collections import Counter

import pytest

from orbit.runtime import advice
from orbit.sdk import DeliveryState, HTTPError, InvalidResponse, TransportError
from receiver.core.fatal_errors import explain_error
from receiver.core.observe.backlog import Backlog
from receiver.core.observe.failed import FailedCounts
from receiver.core.observe.problems import find_problems
from receiver.core.observe.unanswered import Unanswered
from receiver.core.quarantine.refusal import DISCARDED
from receiver.core.setup.advice import for_subscription

OF_SEPARATE = re.compile(r"orbit-admin|ORBIT_URL|ORBIT_TOKEN|prox(y|ies)|operator|credential")
ERRORS = [
    TransportError("no answer in time", outcome_unknown=True),
    InvalidResponse("it is not strict JSON", outcome_unknown=True),
    HTTPError(401, "UNAUTHENTICATED"),
    HTTPError(404, "NOT_FOUND"),
    HTTPError(503, "UNAVAILABLE"),
]


def about_error(error):
    return f"{explain_error(error)} {for_subscription(error)}"


def about_failures(cause):
    counts = Counter({cause: 1})
    failed = (
        FailedCounts(unfinished_discards=1) if cause == "discarded" else FailedCounts(by_cause=counts, expired=counts)
    )
    backlog = Backlog(True, 64, dict.fromkeys(DeliveryState, 1), 0, 0, [], failed)
    return find_problems({}, None, backlog, "subscription")[0].todo


def about_checks(checks):
    return find_problems(checks, None, Unanswered("no answer"), "subscription")[0].todo


@pytest.mark.parametrize(
    ("tell", "what"),
    [
        *((about_error, error) for error in ERRORS),
        *((about_failures, cause) for cause in (None, DISCARDED, "invalid")),
        (about_checks, {"orbit": "not connected"}),
    ],
)
def test_only_the_user_of_a_separate_orbit_reads_of_its_parts(monkeypatch, tell, what):
    assert OF_SEPARATE.search(tell(what))
    monkeypatch.setattr(advice, "embedded", True)
    assert not OF_SEPARATE.search(tell(what))

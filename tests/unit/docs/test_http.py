"""docs/reference/http.md: the error codes that Orbit itself gives to tasks."""

from __future__ import annotations

from orbit.server.decide import attempt, cancel
from tests.support.contract.pages import Page


def test_the_table_of_error_codes_is_the_code() -> None:
    said = [name.strip("`") for name, _ in Page("reference/http.md").table("| `error_code` | reason")]
    assert said == [attempt.LEASE_EXPIRED, attempt.UNSTARTED, attempt.DEADLINE_EXCEEDED, cancel.CANCEL_REQUESTED]

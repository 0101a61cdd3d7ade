"""The value that stands in for the result of a query that has failed.

`receiver status` and the web pages ask the database and Orbit several things, and must show all the answers that they
get, above all during an outage. So a failed query does not raise there: `Unanswered` takes the place of its result.
"""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Unanswered:
    """A query has no result. `reason` tells an operator why."""

    reason: str


def reason_if_unanswered(result: object) -> str | None:
    """Return why a query has failed, or None if this is its result."""
    return result.reason if isinstance(result, Unanswered) else None

"""The latency and the errors of an application's requests."""

from __future__ import annotations

from math import ceil
from typing import TYPE_CHECKING, Any, Final

from pymysql.constants.ER import LOCK_DEADLOCK

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

P50: Final = "application's p50 ms"
P99: Final = "application's p99 ms"
REQUESTS: Final = "requests"
DEADLOCKED: Final = "requests with error 1213"
FAILED_OTHERWISE: Final = "requests with other errors"
_TAIL: Final = 100
"""So many of a round's slowest requests are saved. They decide the p99 of up to 10,000 requests."""


def percentile(values: Sequence[float], percent: int) -> float:
    """Return a percentile by nearest rank."""
    return sorted(values)[ceil(len(values) * percent / 100) - 1]


def latencies(requests: Sequence[Mapping[str, Any]]) -> dict[str, float]:
    """Return the percentiles of the requests. Failed requests count too."""
    times = [request["ms"] for request in requests]
    return {P50: percentile(times, 50), P99: percentile(times, 99)}


def tail(requests: Sequence[Mapping[str, Any]]) -> str:
    """Return the milliseconds of the slowest requests, as one line for the saved results."""
    return " ".join(f"{ms:.2f}" for ms in sorted((request["ms"] for request in requests), reverse=True)[:_TAIL])


def pooled_p99(samples: Sequence[Mapping[str, Any]]) -> float:
    """Return the p99 of all rounds together. One round has too few requests for it."""
    count: int = sum(sample["facts"][REQUESTS] for sample in samples)
    slowest = sorted((float(ms) for sample in samples for ms in sample["tail"].split()), reverse=True)
    return slowest[count - ceil(count * 99 / 100)]


def counts(requests: Sequence[Mapping[str, Any]]) -> dict[str, float]:
    """Return the number of requests and of their errors, as the facts of a sample."""
    errors = [request["error"] for request in requests if request["error"] is not None]
    deadlocked = errors.count(LOCK_DEADLOCK)
    return {REQUESTS: len(requests), DEADLOCKED: deadlocked, FAILED_OTHERWISE: len(errors) - deadlocked}


def failures(result: Mapping[str, Any]) -> dict[str, dict[str, str]]:
    """Return a case's errors by kind and side. All rounds are added up, because a median would hide rare ones."""
    found: dict[str, dict[str, str]] = {}
    for role, samples in result["samples"].items():
        if requests := sum(sample["facts"].get(REQUESTS, 0) for sample in samples):
            for kind in (DEADLOCKED, FAILED_OTHERWISE):
                failed = sum(sample["facts"][kind] for sample in samples)
                found.setdefault(kind, {})[role] = f"{failed:,} of {requests:,}"
    return found

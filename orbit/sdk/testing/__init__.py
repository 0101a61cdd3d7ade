"""Tools to test workers: run a task function without Orbit, a fake clock, and an in-memory Orbit.

    report = await run_handler(normalize, {"text": " a "})
    assert (report.outcome, report.result) == (Outcome.SUCCEEDED, {"text": "A"})

For tests with a real Orbit, use the pytest fixtures in `orbit.sandbox.pytest_plugin`.

Tests import this package; the rest of the SDK must not. It must not use the network.

kit               `run_handler`
clock             a clock that only a test advances
platform, tasks   `FakePlatform` and its tasks
peer              a server's session in the test's process
pipe              a connection in memory
"""

from __future__ import annotations

from orbit.sdk.testing.clock import FakeClock
from orbit.sdk.testing.kit import HandlerReport, Running, run_handler
from orbit.sdk.testing.peer import Cut, Drop, Hold, Ignore, Misdeed, Refuse, Say, Seen
from orbit.sdk.testing.platform import FakeInstance, FakePlatform
from orbit.sdk.testing.tasks import FakeAttempt, FakeTask

__all__ = [
    "Cut",
    "Drop",
    "FakeAttempt",
    "FakeClock",
    "FakeInstance",
    "FakePlatform",
    "FakeTask",
    "HandlerReport",
    "Hold",
    "Ignore",
    "Misdeed",
    "Refuse",
    "Running",
    "Say",
    "Seen",
    "run_handler",
]

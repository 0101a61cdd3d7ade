"""Code for all servers of benchmarks: they may be missing, and they need time to start."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Final

from bench.harness.agent import ANSWER_S, AgentFailed

if TYPE_CHECKING:
    from collections.abc import Callable

POLL_S: Final = 0.02


class Missing(Exception):
    """Something is not installed. The message says what, and how to install it."""


def wait_until(condition: Callable[[], bool], what: str, within_s: float = ANSWER_S, *, poll_s: float = POLL_S) -> None:
    """Wait until the condition is true. Raises AgentFailed if this takes too long."""
    until = time.monotonic() + within_s
    while not condition():
        if time.monotonic() > until:
            raise AgentFailed(f"{what}: not reached in {within_s:.0f} s")
        time.sleep(poll_s)

"""Exponential backoff. It is below all packages, because `orbit.mysql` and `orbit.protocol` both need it."""

from __future__ import annotations

from typing import Final

_STEPS_MAX: Final = 64
"""Every ceiling is reached by then. A larger exponent would only risk an overflow."""


def backoff(step: int, first_s: float, ceiling_s: float, *, factor: float = 2.0, jitter: float = 1.0) -> float:
    """Return a delay that is `first_s` at step 0, and grows by `factor` with each step up to `ceiling_s`.

    `jitter`, which the caller draws from [0, 1), chooses between half of that delay and all of it.
    """
    return min(ceiling_s, first_s * factor ** min(max(step, 0), _STEPS_MAX)) * (0.5 + jitter / 2)

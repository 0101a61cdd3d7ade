"""Calculate how long a task waits before its next attempt."""

from __future__ import annotations

import hashlib


def retry_delay_ms(attempt_count: int, *, initial_delay_ms: int, max_delay_ms: int, attempt_id: str) -> int:
    """Return the milliseconds to wait after attempt number `attempt_count` (from 1), whose id is `attempt_id`.

    A maximum doubles with each attempt, from `initial_delay_ms` up to `max_delay_ms`. The delay is between half of it
    and all of it. The attempt's id determines the exact value, so different tasks get different delays, but the same
    attempt always gets the same one. The exponent is limited first, so that a large count cannot create a huge number.
    """
    doublings = attempt_count - 1
    base = max_delay_ms
    if doublings < max_delay_ms.bit_length():
        base = min(initial_delay_ms << doublings, max_delay_ms)
    shortest = (base + 1) // 2
    place = int.from_bytes(hashlib.sha256(attempt_id.encode("ascii")).digest()[:8], "big")
    return shortest + place % (base - shortest + 1)

"""Calculate how long to wait before the next connection attempt."""

from __future__ import annotations

from typing import Final

from orbit.backoff import backoff

BASE_S: Final = 0.2
CEILING_S: Final = 15.0
LEASED_CEILING_S: Final = 1.0
"""The maximum for a worker with leases. They run out while it waits, so it must notice at once that Orbit is back."""


def reconnect_delay(attempt: int, jitter: float, ceiling_s: float = CEILING_S) -> float:
    """Return the seconds to wait before the next connection attempt, after `attempt` failures in this outage.

    This is the random share `jitter`, which the caller draws from [0, 1), of a maximum. The maximum is 0.2 s for
    attempt 0 and doubles up to `ceiling_s`. Because of the random share, clients that lost a server at the same time do
    not all reconnect at the same time. The caller starts again at 0 after a welcome. A successful connect is not
    enough, because the server may accept connections and then fail.
    """
    return jitter * backoff(attempt, BASE_S, ceiling_s)

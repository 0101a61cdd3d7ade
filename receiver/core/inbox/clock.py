"""The inbox has two clocks, and a simulation replaces both.

The event loop's clock limits and measures transactions, because asyncio's timeouts use it. But it stands still while
the machine is suspended, and Orbit's leases do not. So all other times are those of a `LeaseClock`.
"""

from __future__ import annotations

from typing import Protocol


class LeaseClock(Protocol):
    """What the inbox needs of the module `orbit.runtime.lease_clock`."""

    def now(self) -> float: ...

    def from_monotonic(self, moment: float) -> float: ...

    async def sleep(self, seconds: float) -> None: ...

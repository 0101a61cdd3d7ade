"""Simulated time: asyncio's own loop, which jumps to its next timer instead of waiting.

Of the libraries for this, simloop needs Python 3.12, async-solipsism is under the GPL, and looptime polls real sockets
at each step and adds its plugins to every run of pytest.
"""

import asyncio
import selectors


class _JumpingSelector(selectors.SelectSelector):
    now = 0.0

    def select(self, timeout=None):
        if timeout is None:
            raise RuntimeError("all tasks wait, and no timer is left")
        self.now += timeout
        return []


class SimulatedLoop(asyncio.SelectorEventLoop):
    def __init__(self):
        self._jumping = _JumpingSelector()
        super().__init__(self._jumping)

    def time(self):
        return self._jumping.now


def now():
    return asyncio.get_running_loop().time()


def later(seconds, callback, *arguments):
    return asyncio.get_running_loop().call_later(seconds, callback, *arguments)


class SimulatedLeaseClock:
    """It begins far ahead of the loop's clock, so that code which confuses the two fails."""

    suspended_s = 100_000.0
    sleep = staticmethod(asyncio.sleep)

    def now(self):
        return self.from_monotonic(now())

    def from_monotonic(self, moment):
        return moment + self.suspended_s

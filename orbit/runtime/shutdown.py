"""SIGTERM and SIGINT as events: the first signal starts a drain, the second one stops the process at once."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager, nullcontext
from typing import Any, Final

from orbit.runtime.process.lifetime import SIGNALS, NewSignals, TimeLimit, has_begun, overheard_signals, received
from orbit.runtime.process.loop import cancelled_at_exit

HARD_S: Final = 5.0
"""How long the process may take to stop after the second signal."""


class Shutdown:
    """The signals received so far, as events. `first` is the signal that started the drain."""

    __slots__ = ("_is_new", "drain", "end_within", "first", "hard")

    def __init__(self, end_within: Callable[[float], None] = lambda _: None) -> None:
        self.end_within = end_within
        """End the process in so many seconds, whatever still runs, if `shutdown_signals` was given a time."""
        self.drain = asyncio.Event()
        self.hard = asyncio.Event()
        self.first: signal.Signals | None = None
        self._is_new = NewSignals()

    def request(self, which: signal.Signals) -> None:
        """Record one signal. The same one within `ONCE_S` counts once."""
        if not self._is_new(which):
            return
        if self.first is None:
            self.first = which
            self.drain.set()
        else:
            self.hard.set()

    async def unless(self, work: Coroutine[Any, Any, None]) -> bool:
        """Do the work, or cancel it if a signal comes first. Return whether it was done."""
        working = asyncio.create_task(work, name="start")
        waiting = asyncio.create_task(self.drain.wait(), name="start-signal")
        async with cancelled_at_exit(working, waiting):
            await asyncio.wait({working, waiting}, return_when=asyncio.FIRST_COMPLETED)
        if working.cancelled():
            return False
        working.result()
        return True


@contextmanager
def shutdown_signals(
    within_s: float | None = None, late: Callable[[int], int | None] = lambda _: 0
) -> Iterator[Shutdown]:
    """Inside this context, turn SIGTERM and SIGINT into events. Needs a running event loop in the main thread.

    With `within_s`, the process ends so many seconds after the first signal, or HARD_S after the second one, even if
    something blocks the event loop. Then `late` is called in another thread with the number of signals; it writes the
    last line and returns the exit code; see `TimeLimit`.

    Signals that a command received while it was starting count too. At the end, the earlier signal handlers are
    restored. But if a command was stopped by a signal, others are ignored from then on, so that they do not change its
    exit code.
    """
    loop = asyncio.get_running_loop()
    signals = 0
    shutdown = Shutdown() if within_s is None else Shutdown(TimeLimit(lambda: late(signals)).within)
    is_new = NewSignals()

    def note(number: int) -> None:
        nonlocal signals
        if not is_new(number):
            return
        signals += 1
        shutdown.end_within(within_s if signals == 1 and within_s is not None else HARD_S)

    former = {which: signal.getsignal(which) for which in SIGNALS}
    for which in SIGNALS:
        loop.add_signal_handler(which, shutdown.request, which)
    for which in received():
        note(which)
        shutdown.request(which)
    try:
        with nullcontext() if within_s is None else overheard_signals(note):
            yield shutdown
    finally:
        stopped = has_begun() and shutdown.first is not None
        for which, handler in former.items():
            loop.remove_signal_handler(which)
            signal.signal(which, signal.SIG_IGN if stopped else handler)

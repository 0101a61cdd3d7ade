"""Take the clock out of a history, so that it needs no waits, and the same steps do the same again.

- A failed result waits for an hour, until a step ends that wait.
- A receiver's periodic loops only make a round when a signal asks for one.
- For retention and pruning, everything is a day old. Moving times in SQL would not do, because an event's time is also
  in its text, which has a digest.
"""

import asyncio
import os
import signal
import sys
from contextlib import asynccontextmanager
from datetime import timedelta
from pathlib import Path

from orbit.runtime.progress import idle
from orbit.server.services import retention
from receiver.core.inbox import decision, health
from receiver.core.restore import fence, watch
from receiver.core.retention import horizon
from receiver.core.retention.prune import Pruner

FREQUENT_LOOPS, ALL_LOOPS = signal.SIGUSR1, signal.SIGUSR2
"""The signals for a round. The frequent loops are those that pause for less than `_SLOW_S`."""
_SLOW_S = 5.0
_PERIODIC_S = 1.0
_PACKAGES_WITH_LOOPS = ("receiver.core.consume.", "receiver.core.restore.", "receiver.core.repair.")
_DAY = timedelta(days=1)

_real_sleep, _real_timeout = asyncio.sleep, asyncio.timeout
_paused = {}
"""The length of each loop's pause, and the future that ends it, by the loop's task."""
_rounds = set()


def install():
    decision.retry_delay = lambda _attempt: 3600.0
    health.FIRST_PROBE_S = health.LONGEST_PROBE_S = 0.1
    fence.AFTER_STORING_S = 0.01
    watch.START_S = 60.0  # for 0.12.0, which stores the data of some histories
    watch.LossWatch.holds_back = property(lambda loss_watch: loss_watch.reason, _note_hold)
    horizon.CLOCK_MARGIN = timedelta(milliseconds=2)  # both databases have one clock
    asyncio.sleep, asyncio.timeout = _sleep, _timeout

    rule, cutoff = retention.Rule, Pruner.cutoff
    retention.Rule = lambda queue_id, finished, failed: rule(queue_id, finished + _DAY, failed + _DAY)
    Pruner.cutoff = lambda pruner, older_than, limit: cutoff(pruner, older_than - _DAY, limit)


def hold_file(rounds):
    """It exists while a receiver holds deliveries back and names a command. Other holds end by themselves."""
    return Path(f"{rounds}.held")


def _note_hold(loss_watch, reason):
    loss_watch.reason = reason
    if "`receiver " in (reason or ""):
        hold_file(os.environ["ROUNDS"]).touch()
    else:
        hold_file(os.environ["ROUNDS"]).unlink(missing_ok=True)


def _timeout(delay):
    """The loss watch pauses by waiting for an event, with a timeout."""
    is_pause = "ROUNDS" in os.environ and sys._getframe(1).f_globals["__name__"] == watch.__name__
    return _timeout_at_round(delay) if is_pause else _real_timeout(delay)


@asynccontextmanager
async def _timeout_at_round(delay):
    async with _real_timeout(None) as timeout:
        end = _begin_pause(delay)
        is_waiting = True
        end.add_done_callback(lambda _: is_waiting and timeout.reschedule(0))
        try:
            yield
        finally:
            is_waiting = False


def _sleep(delay, result=None):
    caller = sys._getframe(1).f_globals["__name__"]
    if "ROUNDS" in os.environ and delay >= _PERIODIC_S and caller.startswith(_PACKAGES_WITH_LOOPS):
        return _pause(delay)
    return _real_sleep(delay, result)


async def _pause(delay):
    with idle():
        await _begin_pause(delay)


def _begin_pause(delay):
    loop, task = asyncio.get_running_loop(), asyncio.current_task()
    if not _paused:
        loop.add_signal_handler(FREQUENT_LOOPS, _begin_round, _SLOW_S)
        loop.add_signal_handler(ALL_LOOPS, _begin_round, float("inf"))
    _paused[task] = (delay, end := loop.create_future())
    return end


def _begin_round(longest_s):
    _rounds.add(asyncio.create_task(_round(longest_s)))


async def _round(longest_s):
    """Let the loops run one after the other. Then add a sign to the file ROUNDS."""
    for task, (delay, end) in list(_paused.items()):
        if delay < longest_s and not end.done():
            end.set_result(None)
            while not task.done() and _paused[task][1] is end:
                await _real_sleep(0.005)
    with Path(os.environ["ROUNDS"]).open("a") as rounds:
        rounds.write(".")

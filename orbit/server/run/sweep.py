"""The sweeper ends expired leases of deliveries and attempts, and tasks that have waited too long.

`forget` removes old tasks, `keep_sums` adds up ended ones, and `keep_discarding` empties closed subscriptions. Every
node runs all four, and they share the work.
"""

from __future__ import annotations

import asyncio
import math
import random
import time
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from orbit.mysql.errors import DatabaseError, log_fields
from orbit.protocol.http.removal import describe_holder
from orbit.runtime.logs import get_logger
from orbit.server.decide.delivery import Step, lease_over
from orbit.server.poller import Poller, PollResult
from orbit.server.records import deliveries as sql
from orbit.server.services.events.closing import discard_leftovers
from orbit.server.services.retention import Retention
from orbit.server.services.sums import add_up
from orbit.server.services.workers import expiry
from orbit.server.wake import closed_key, subscription_key

if TYPE_CHECKING:
    from orbit.mysql.transaction import Transaction
    from orbit.server.platform import Platform

FORGET_EVERY_S: Final = 3_600.0
SUM_EVERY_S: Final = 60.0
DISCARD_EVERY_S: Final = 60.0
PAUSE_MIN_S: Final = 0.01

_log = get_logger(__name__)


class Sweeper:
    """One node's sweeper. `last_pass` is the time of its last successful pass, or 0.

    Each pass begins with the query of `poller`, and usually ends there, because nothing has expired. The pause between
    passes is `Limits.node_poll_s`, or twice as long if no task and no delivery waits. While other nodes are running, it
    is much shorter, and random, so that the nodes do not all work at the same time. `draw` returns random numbers in
    [0, 1) for this. A pause ends early when a delivery's delay does, so that a retry is on time.
    """

    def __init__(self, platform: Platform, *, draw: Callable[[], float] | None = None) -> None:
        self._platform = platform
        # Use a separate generator, so that this does not influence other users of the module.
        self._draw = draw or random.Random().random  # noqa: S311 - spreads passes, guards nothing
        self._failing = False
        self._poller = Poller(platform)
        self._last_poll = PollResult()
        self._swept_at = 0.0  # when the last pass with something to do began, on the loop's clock
        self.last_pass = 0.0
        self.retention = Retention(platform.pool, platform.limits.transaction_s, platform.tally.removed)

    async def run(self) -> None:
        """Sweep until cancelled. After a database error, continue with the next pass. Safe to cancel."""
        try:
            await self._run()
        finally:
            await self._poller.close()

    async def _run(self) -> None:
        while True:
            try:
                await self.pass_once()
            except DatabaseError as error:
                # Log only once for each outage, because there are several passes each second.
                if not self._failing:
                    _log.warning("sweeper failed", **log_fields(error))
                self._failing = True
            else:
                if self._failing:
                    _log.info("sweeper works again")
                self._failing = False
                self.last_pass = time.time()
            await asyncio.sleep(min(self._pause_s(), self._until_delivery_s()))

    def _pause_s(self) -> float:
        poll_s = self._platform.limits.node_poll_s
        if self._last_poll.others:
            return min(poll_s, (0.5 + self._draw()) * self._platform.limits.node_others_s)
        return poll_s if self._last_poll.waiting else 2 * poll_s

    def _until_delivery_s(self) -> float:
        """Return when a pass can end the next lease or delay of a delivery. `pass_once` limits how often it sweeps."""
        if self._failing:  # the last poll is out of date
            return math.inf
        allowed_s = self._swept_at + self._platform.limits.node_poll_s / 2 - asyncio.get_running_loop().time()
        return max(self._last_poll.delivery_s, allowed_s, PAUSE_MIN_S)

    async def pass_once(self) -> int:
        """Notify waiting sessions, and end what has expired, if anything has. Return the number of ended rows.

        Raises and cancels as `sweep_once` does.
        """
        polled = self._last_poll = await self._poller.poll()
        now = asyncio.get_running_loop().time()
        # Some rows cannot be ended now, because others have locked them.
        if not polled.due or now - self._swept_at < self._platform.limits.node_poll_s / 2:
            return 0
        self._swept_at = now
        return await self.sweep_once()

    async def sweep_once(self) -> int:
        """End everything that has expired, notify the waiting tasks, and return the number of rows.

        Deliveries are changed in transactions of at most `Limits.delivery_batch` rows, and all others one by one.
        Raises the errors of `LanePool.run`. After CommitUnconfirmed, the next pass does the rest. Safe to cancel.
        """
        count = await self._sweep_deliveries()
        count += await expiry.end_leases(self._platform)
        return count + await expiry.end_overdue(self._platform)

    async def _sweep_deliveries(self) -> int:
        limits = self._platform.limits
        count = 0
        while True:
            swept = await self._platform.write(self._batch)
            count += swept
            if swept < limits.delivery_batch:
                return count

    async def _batch(self, tx: Transaction) -> int:
        """End one batch of leases. Return their number."""
        rows = await tx.fetch(sql.LEASE_OVER, {"batch": self._platform.limits.delivery_batch})
        steps = {number: lease_over(attempts, budget) for number, _, attempts, budget in rows}
        for step in (Step.LAPSE, Step.EXPIRE):
            numbers = sorted(number for number, chosen in steps.items() if chosen is step)
            if numbers:
                await tx.execute(sql.end_lease(step), {"delivery_nos": numbers})
        self._platform.wake.after(tx, {subscription_key(subscription_id) for _, subscription_id, _, _ in rows})
        return len(rows)


async def keep_sums(platform: Platform) -> None:
    """Add up the tasks that have ended, about once a minute, until cancelled. Safe to cancel."""
    while True:
        await asyncio.sleep((1 + random.random() / 4) * SUM_EVERY_S)  # noqa: S311 - spreads passes, guards nothing
        try:
            await add_up(platform.pool, platform.limits.transaction_s)
        except DatabaseError as error:
            _log.warning("counting of ended tasks failed", **log_fields(error))


async def keep_discarding(platform: Platform) -> None:
    """Discard what closed subscriptions have left, until cancelled. Safe to cancel.

    This begins when this node has closed one, and otherwise about once a minute.
    """
    with platform.wake.watch(closed_key()) as closed:
        while True:
            pause_s = (1 + random.random() / 4) * DISCARD_EVERY_S  # noqa: S311 - spreads passes, guards nothing
            # A timer, because this pause is no time limit that anything could miss.
            timer = asyncio.get_running_loop().call_later(pause_s, closed.notify)
            try:
                await closed.wait(None)
            finally:
                timer.cancel()
            closed.arm()
            try:
                await discard_leftovers(platform)
            except DatabaseError as error:
                _log.warning("discarding for closed subscriptions failed", **log_fields(error))


async def forget(retention: Retention) -> None:
    """Remove what queues do not keep any longer, about once an hour, until cancelled. Safe to cancel."""
    while True:
        # Spread the nodes, and do nothing at the start, when a node has other things to do.
        await asyncio.sleep((0.5 + random.random()) * FORGET_EVERY_S)  # noqa: S311 - spreads passes, guards nothing
        before = retention.removed.total()
        try:
            await retention.run_once()
            for subscription_id in await retention.holders():
                _log.warning("old tasks held back", reason=describe_holder(subscription_id))
        except DatabaseError as error:
            _log.warning("removal of old tasks failed", **log_fields(error))
        if removed := retention.removed.total() - before:
            _log.info("old tasks removed", rows=removed)

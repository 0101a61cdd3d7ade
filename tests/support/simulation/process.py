"""One receiver process: the real path from `DeliveryHandler` to `Store`, behind a model of the SDK's consumer."""

import asyncio
from collections import defaultdict
from itertools import takewhile

from orbit.mysql.errors import DatabaseError
from orbit.sdk import Unavailable
from receiver.core.consume.deliveries import DeliveryHandler
from receiver.core.consume.path import MAX_IN_FLIGHT_UNBATCHED
from receiver.core.consume.services import _pause_in_outages
from receiver.core.consume.standby import Standby
from receiver.core.inbox.capacity import MAX_CAPACITY
from receiver.core.inbox.outcome import EventRefused
from receiver.core.inbox.queue import InboxQueue
from receiver.core.inbox.store import STORE_TIMEOUT_S
from receiver.core.inbox.unchecked import UncheckedStore
from receiver.core.observe.tally import Tally
from tests.support.simulation.clock import later
from tests.support.simulation.handler import Functions
from tests.support.simulation.lanes import Lanes
from tests.support.wire.events import QUEUE

DRAIN_S = 10


class Process:
    def __init__(self, name, database, subscription, clock):
        self._name, self._history, self._subscription = name, database.history, subscription
        scenario = self._history.scenario
        functions = [result.function for result in scenario.results if result.function]
        is_unbatched = functions and not any(function.batch for function in functions)
        self._most = MAX_IN_FLIGHT_UNBATCHED if is_unbatched else MAX_CAPACITY
        self.held = 0
        self._leases_by_task = defaultdict(dict)
        self._is_paused = True
        self._has_stopped = self._is_rewinding = False
        self._draining = asyncio.Event()
        self._handling = []
        self._lanes = Lanes(database, name)
        on_result = Functions(self._history) if functions else None
        self._store = UncheckedStore(self._lanes, consumer_name="simulated", queue_id=QUEUE, on_result=on_result)
        self._queue = InboxQueue(
            self._store,
            scenario.transactions,
            spare_transactions=scenario.spare_transactions,
            batch_size=scenario.batch_size,
            draining=self._draining,
            find_discarded=self._find_discarded,
            in_order=scenario.in_order,
            clock=clock,
            jitter=self._history.random.random,
        )
        self._queue.watch_capacity(subscription.wake)
        self._handler = DeliveryHandler(
            self._queue, Tally(), self._keep, name=name, subscription_id="simulated", is_renewed=scenario.has_functions
        )
        self._standby = Standby(Tally(), self._store.has_stored_within, self._queue)
        self._clock = clock
        self._main = self._start(self._run())
        self._handing_over = self._start(self._standby.follow_hand_overs(self._pause_or_resume))

    @property
    def capacity(self):
        is_taking = not (self._is_paused or self._has_stopped or self._is_rewinding or self._draining.is_set())
        return min(self._most, self._queue.capacity()) if is_taking else 0

    def take(self, leases):
        deliveries = [lease.delivery for lease in leases]
        self._history.note(self._name, "takes", *(delivery.delivery_id for delivery in deliveries))
        self.held += len(leases)
        for lease in leases:
            self._leases_by_task[lease.delivery.event.task_id][lease.delivery.delivery_id, lease.delivery.epoch] = lease
        self._handling.append(self._start(self._handler(deliveries, self._end)))

    def renew(self, lease, deadline):
        delivery = lease.delivery
        is_held = (delivery.delivery_id, delivery.epoch) in self._leases_by_task[delivery.event.task_id]
        if renews := self._history.scenario.has_functions and is_held and not self._has_stopped:
            self._handler.renew(delivery.delivery_id, self._clock.from_monotonic(deadline))
        return renews

    def holds(self, event):
        return not self._has_stopped and any(name == event.event_id for name, _ in self._leases_by_task[event.task_id])

    def pause(self):
        self._history.note(self._name, "pauses")
        self._is_paused = True

    def resume(self):
        self._history.note(self._name, "resumes")
        self._is_paused = False
        self._subscription.wake()

    def _pause_or_resume(self):
        if self._queue.health.outage or self._standby.is_paused:
            self.pause()
        else:
            self.resume()

    async def is_outage_over(self, in_doubt=None, probes=0):
        """Stand for `Probe`, which tests a COMMIT."""
        try:
            await self._lanes.run(lambda transaction: transaction.identity(), budget_s=STORE_TIMEOUT_S)
        except DatabaseError:
            return False
        return True

    async def drain(self):
        self._draining.set()
        if self._handling:
            _, unfinished = await asyncio.wait(self._handling, timeout=DRAIN_S)
            self._history.check(not unfinished, "drain too slow", self._name)
        self.stop()

    def stop(self):
        """End without telling Orbit."""
        self._has_stopped = True
        for leases in self._leases_by_task.values():
            for lease in leases.values():
                lease.is_excused = True
        for task in (self._main, self._handing_over, *self._handling):
            task.cancel()

    async def _run(self):
        async with self._queue:
            while not await self.is_outage_over():  # the check at the start fails, and a supervisor tries again
                await asyncio.sleep(10)
            self.resume()
            await _pause_in_outages(self._queue.health, self._pause_or_resume, self._store, self.is_outage_over)

    def _start(self, work):
        def check(task):
            error = None if task.cancelled() else task.exception()
            self._history.check(error is None, "unexpected exception", repr(error))

        task = asyncio.create_task(work)
        task.add_done_callback(check)
        return task

    async def _find_discarded(self, event_ids, budget_s):
        """The quarantine is not modelled, but another query takes the same time, and can fail too."""
        await self._store.recorded(event_ids, budget_s=budget_s)
        return self._history.discarded.intersection(event_ids)

    def _keep(self, delivery_id, event, outcome, error):
        self._history.check(isinstance(error, EventRefused | DatabaseError), "unexpected exception", repr(error))

    def _end(self, deliveries, error):
        verb = "acknowledges" if error is None else f"releases with {type(error).__name__}"
        self._history.note(self._name, verb, *(delivery.delivery_id for delivery in deliveries))
        for delivery in deliveries:
            leases, key = self._leases_by_task[delivery.event.task_id], (delivery.delivery_id, delivery.epoch)
            if error is None:
                earlier = takewhile(lambda lease, own=leases[key]: lease is not own, leases.values())
                overtook = any(lease.delivery.event.task_version < delivery.event.task_version for lease in earlier)
                self._history.check(not overtook, "overtook its task", delivery.delivery_id)
                self._subscription.acknowledge(leases.pop(key))
            else:
                self._subscription.release(leases.pop(key), error)
        self.held -= len(deliveries)
        if isinstance(error, Unavailable):
            self.pause()
        self._is_rewinding |= self._history.scenario.in_order and error is not None and not getattr(error, "delay_s", 0)
        if self._is_rewinding and not self.held:
            later(self._history.scenario.delivery_s, self._end_rewinding)
        self._subscription.wake()

    def _end_rewinding(self):
        self._is_rewinding = False
        self._queue.rewound()
        self._subscription.wake()

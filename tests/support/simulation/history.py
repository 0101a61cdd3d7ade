"""What has happened in a simulated run, and the measurements that follow from it."""

import asyncio
import math
from collections import Counter
from itertools import takewhile
from random import Random

from tests.support.simulation.clock import now


class History:
    def __init__(self, scenario):
        self.scenario = scenario
        self.results = {result.event_id: result for result in scenario.results}
        self.random = Random(scenario.seed)
        self.over = asyncio.Event()
        self.trace = []
        self.violation = None
        """The name of the first check that has failed, and the details."""
        self.fired = Counter()
        self.acknowledged_at = {}
        self.discarded = set()
        self.calm_at = max(
            [result.at for result in scenario.results] + [fault.until for fault in scenario.faults], default=0
        )
        """When the last fault ends, or a wait that one has caused."""
        self.attempts_lost = Counter()
        """Of good results, by event id."""
        self.batches = []
        """The number of results in each committed transaction."""
        self.transactions_at = []
        """When each has begun, also those that only read."""
        self.calls = Counter()
        """How often a function has got each result, by event id."""
        self.deadlocks = 0
        self.lock_holds_s = []
        """For how long each of the receivers' transactions has locked shared rows."""
        self.application_waits_s = []
        self.awaited = {}
        """The results with a function that have neither taken effect nor stepped aside, in Orbit's order."""
        self.troubled = set()
        """The event ids of the results whose own call has lost its connection."""

    def note_arrival(self, result):
        if result.function is not None and not result.is_stored:
            self.awaited[result.event_id] = result

    def note_effect(self, result):
        """No result overtakes one with its name or without a name, unless that has stepped aside."""
        if self.scenario.in_order and result.event_id in self.awaited:
            for earlier in takewhile(lambda other: other is not result, self.awaited.values()):
                may_overtake = result.names and earlier.names and not set(result.names) & set(earlier.names)
                self.check(
                    may_overtake or not self.is_good(earlier.event_id),
                    "overtook an earlier result",
                    result.event_id,
                    earlier.event_id,
                )
        self.awaited.pop(result.event_id, None)

    def note_step_aside(self, event_id):
        result = self.awaited.pop(event_id, None)
        if self.scenario.in_order and result is not None and self.is_good(event_id):
            hangs = sum(other.hangs and other.function is result.function for other in self.scenario.results)
            self.check(event_id in self.troubled or hangs >= 3, "stepped aside without a reason", event_id)

    def is_good(self, event_id):
        return not self.results[event_id].flaw and event_id not in self.discarded

    def note(self, *words):
        if not self.over.is_set():
            self.trace.append((now(), words))

    def check(self, holds, name, *details):
        """End the run unless a promise holds. An exception would not do, because the product would catch it."""
        if not holds and not self.over.is_set():
            self.violation = (name, *details)
            self.note("VIOLATION", name, *details)
            self.over.set()

    def fire(self, trouble, *details):
        self.fired[trouble] += 1
        self.note("FAULT", trouble, *details)

    def strikes(self, trouble, victim):
        """Return the fault of this kind that hits an operation now, if any."""
        for fault in self.scenario.faults_by_trouble[trouble]:
            if fault.at <= now() < fault.until and self.random.random() < fault.share:
                self.fire(trouble, victim)
                return fault
        return None

    @property
    def latencies_s(self):
        """From the arrival of each good result in Orbit to its acknowledgement, by event id."""
        good = ((self.results[name], at) for name, at in self.acknowledged_at.items() if not self.results[name].flaw)
        return {result.event_id: at - result.at for result, at in good}

    @property
    def rate(self):
        """Acknowledged results per simulated second."""
        first_at = min(result.at for result in self.scenario.results)
        return len(self.acknowledged_at) / (max(self.acknowledged_at.values(), default=math.inf) - first_at)

    def trace_text(self):
        return "\n".join(f"{at:11.6f} {' '.join(map(str, words))}" for at, words in self.trace)

    def summary(self):
        latencies_s = self.latencies_s.values()
        return (
            f"{self.rate:.1f} results/s in {len(self.batches)} batches;"
            f" latency p50 {percentile(latencies_s, 50):.3f} s, p99 {percentile(latencies_s, 99):.3f} s;"
            f" rows locked p99 {percentile(self.lock_holds_s, 99):.3f} s;"
            f" {self.attempts_lost.total()} attempts lost, {self.deadlocks} deadlocks"
        )


def percentile(values, percent):
    return sorted(values)[math.ceil(len(values) * percent / 100) - 1] if values else 0.0

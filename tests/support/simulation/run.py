"""Runs a scenario until each result is decided, or a check fails.

    results = [Result(task, Function("credit", Style.QUEUEING), rows=[task % 50]) for task in range(1000)]
    faults = [Fault(Trouble.LOCKED_ROWS, at=0.1, lasts_s=20, rows=[7])]
    history = simulate(Scenario(results, faults, round_trip_s=0.02))
    print(history.violation, history.summary())

Code takes no simulated time, and calls never compete for a CPU. So rates compare rules, and predict no benchmark.
"""

import asyncio
import logging
from collections import defaultdict
from contextlib import suppress

from receiver.core.inbox.health import LONGEST_PROBE_S
from receiver.core.inbox.store import STORE_TIMEOUT_S
from tests.support.simulation.clock import SimulatedLeaseClock, SimulatedLoop, later, now
from tests.support.simulation.database import Database, ServerError, Session
from tests.support.simulation.history import History
from tests.support.simulation.process import Process
from tests.support.simulation.scenario import WATCHDOG_S, Flaw, Trouble, draw_scenario
from tests.support.simulation.subscription import ATTEMPTS, LEASE_S, Subscription, event_of

SEEDS = range(1000)


def simulate(scenario):
    """Return the `History` of a run. Its `violation` is None if all checks have passed."""
    history, disabled = History(scenario), logging.root.manager.disable
    logging.disable()
    try:
        with asyncio.Runner(loop_factory=SimulatedLoop, debug=False) as runner:
            runner.run(_World(history).run())
    finally:
        logging.disable(disabled)
    return history


def failures(seeds):
    """Yield the history of each seed that fails."""
    for seed in seeds:
        if (history := simulate(draw_scenario(seed))).violation:
            yield history


def explain(history):
    command = f"python -m tests.support.simulation --seed {history.scenario.seed}"
    return f"{': '.join(map(str, history.violation))}. Repeat it with: {command}"


def _time_to_decide_s(scenario):
    """After the last fault, allow for a probe, two leases, and handling each result alone a few times."""
    work_s = 0
    for result in scenario.results:
        if result.flaw in {Flaw.CALL_HANGS, Flaw.STATEMENT_HANGS}:
            work_s += ATTEMPTS * STORE_TIMEOUT_S
        function = result.function
        call_s = function.call_s + min(function.statement_s, STORE_TIMEOUT_S) + result.extra_s if function else 0
        work_s += 3 * (call_s + scenario.commit_s + (4 + len(result.rows)) * scenario.round_trip_s)
    return LONGEST_PROBE_S + 2 * LEASE_S + work_s


class _World:
    def __init__(self, history):
        self._history = history
        self._clock = SimulatedLeaseClock()
        self._database = Database(history)
        self._subscription = Subscription(history, self._database)
        self._processes = self._subscription.receivers

    async def run(self):
        history, scenario = self._history, self._history.scenario
        asyncio.get_running_loop().set_exception_handler(
            lambda _, context: history.check(False, "unexpected exception", repr(context.get("exception")))
        )
        self._processes += map(self._start_process, range(scenario.receivers))
        arrivals = defaultdict(list)
        for result in scenario.results:
            arrivals[result.at].append(result.event_id)
            if result.is_stored:
                row = {"event_id": result.event_id, "event_sha256": event_of(result).sha256, "applied": 1}
                self._database.rows["inbox", result.event_id] = row
        for at, event_ids in arrivals.items():
            later(at, self._subscription.offer, *event_ids)
        self._require_decisions_in_time()
        async with asyncio.TaskGroup() as group:
            injections = [group.create_task(self._inject(fault)) for fault in scenario.faults]
            await history.over.wait()
            for task in injections:
                task.cancel()
            for process in self._processes:
                process.stop()
        self._database.stop(until=now())

    def _require_decisions_in_time(self):
        def check():
            if self._history.calm_at > calm_at:
                self._require_decisions_in_time()
            else:
                self._history.check(False, "undecided", *self._subscription.undecided)

        calm_at = self._history.calm_at
        later(calm_at + _time_to_decide_s(self._history.scenario) - now(), check)

    def _start_process(self, number):
        return Process(f"receiver{number}", self._database, self._subscription, self._clock)

    async def _inject(self, fault):
        """Begin a fault that acts by itself. For the others, each operation asks `History.strikes`."""
        await asyncio.sleep(fault.at)
        match fault.trouble:
            case Trouble.DATABASE_DOWN:
                self._history.fire(fault.trouble)
                self._database.stop(fault.until)
            case Trouble.LOCKED_ROWS | Trouble.LOCKED_VIEWS:
                session = Session(self._database, "application")
                session.start(self._lock_rows(session, fault))
                session.disconnect()
            case Trouble.WATCHDOG:
                await self._watch(fault)
            case Trouble.SUSPEND:
                self._history.fire(fault.trouble)
                self._clock.suspended_s += 2 * LEASE_S
                self._subscription.expire_leases()
            case Trouble.DRAIN | Trouble.CRASH:
                await self._restart(fault)

    async def _watch(self, fault):
        while now() < fault.until:
            for session in list(self._database.sessions.values()):
                if session.writes and not session.is_busy and now() - session.idle_since >= WATCHDOG_S:
                    self._history.fire(fault.trouble, session.name)
                    self._database.failed_at = now()
                    session.kill()
            await asyncio.sleep(WATCHDOG_S / 2)

    async def _lock_rows(self, session, fault):
        with suppress(ServerError):  # it has lost a deadlock
            for row in fault.rows:
                key = ("shared", row) if fault.trouble is Trouble.LOCKED_ROWS else ("views", str(row))
                await session.lock(key, timeout_s=None)
            self._history.fire(fault.trouble, session.name)
            self._history.application_waits_s.append(now() - fault.at)
            self._history.calm_at = max(self._history.calm_at, now() + fault.lasts_s)  # it may have waited for its rows
            await asyncio.sleep(fault.lasts_s)

    async def _restart(self, fault):
        self._history.fire(fault.trouble, f"receiver{fault.receiver}")
        process = self._processes[fault.receiver]
        if fault.trouble is Trouble.DRAIN:
            await process.drain()
        else:
            process.stop()
        await asyncio.sleep(fault.lasts_s)
        if self._processes[fault.receiver] is process:
            self._processes[fault.receiver] = self._start_process(fault.receiver)

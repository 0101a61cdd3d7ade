"""`receiver consume` and a plain SQLAlchemy inbox under the same steady load, on rows that an application also uses.

The rows, the application and the proxy are those of `shared_rows`. But the results arrive at the same random times on
both sides, at a rate that both can keep up with. A result's time lasts from its arrival to its commit.

Real tasks at this rate would use up two cores, so a feeder writes the results into Orbit's tables. A result has
arrived when it is committed there. The feeder also runs beside the plain inbox, for a subscription without a consumer,
so that both sides bear its cost.

The plain inbox has no Orbit: it takes each result from a list when it is due, with its digest already made. Nothing
is leased, sent or acknowledged for it, so the comparison favours it.
"""

from __future__ import annotations

import time
from contextlib import ExitStack
from dataclasses import dataclass, replace
from functools import cache, partial
from importlib.metadata import version
from typing import TYPE_CHECKING, Final

from bench.bank import Backlog, Inbox, running_bank
from bench.benchmarks.shared_rows import LEAST_REQUESTS, WARM_UP_REQUESTS
from bench.harness.distant import running_proxy
from bench.harness.requests import percentile
from bench.harness.rounds import Run, Sample, Side
from bench.harness.wallets import WALLETS_VARIABLE
from bench.orbit import running_orbit
from bench.receiver import running_receiver
from orbit.protocol.json.values import new_id

if TYPE_CHECKING:
    from collections.abc import Callable

    from bench.bank import Bank
    from bench.harness.agent import Agent
    from bench.receiver import Receiver

RESULTS_PER_S: Final = 180
"""About half of what the plain inbox stores in the case "busy rows" of `shared_rows`."""
ROUND_TRIP_S: Final = 0.001
WALLETS: Final = "busy"
CASES: Final = {
    "busy rows": {"RECEIVER_HANDLER": "bench.agents.credits:on_result"},
    "batch size 1": {"RECEIVER_HANDLER": "bench.agents.credits:on_result", "RECEIVER_BATCH_SIZE": "1"},
    "execute_later": {"RECEIVER_HANDLER": "bench.agents.credits:queued"},
}


def measure(run: Run) -> None:
    """Compare in each case. Its receiver is new, and runs through all of its rounds."""
    run.uses("SQLAlchemy", version("SQLAlchemy"))
    with running_orbit(run) as orbit, running_proxy(orbit.sandbox.server) as proxy, ExitStack() as stack:
        stack.enter_context(orbit.counting("proxy", proxy.pid))
        dsn = orbit.sandbox.receiver_dsn.with_host(**proxy.call("address")).render()
        bank = stack.enter_context(running_bank(orbit))
        producer = stack.enter_context(orbit.agent("producer"))
        # The feeder copies this result. It is made before any receiver subscribes, so that none stores it.
        unread = orbit.subscribe()
        producer.call("prepare", tasks=1, concurrency=1)
        producer.call("cancel", concurrency=1)
        platform = orbit.sandbox.server.admin.with_database(orbit.sandbox.platform_dsn.database)
        feeder = stack.enter_context(orbit.agent("feeder", BENCH_DSN=platform.render()))

        @cache  # the code of another commit does not need it
        def plain_inbox() -> Agent:
            return stack.enter_context(orbit.agent("plain_inbox", "SQLAlchemy", ORBIT_RECEIVER_DSN=dsn))

        plain = _Sampler(run, bank, "plain_inbox", partial(_plain_results, plain_inbox, feeder, unread))
        for number, (name, own_settings) in enumerate(CASES.items()):
            if not run.wants(name):
                continue
            settings = own_settings | {
                "ORBIT_RECEIVER_DSN": dsn,
                "RECEIVER_NAME": f"case-{number}",
                WALLETS_VARIABLE: WALLETS,
            }
            proxy.call("delay", seconds=0)
            with running_receiver(orbit, producer, 1, **settings) as receiver:
                receiver.until_consuming()
                proxy.call("delay", seconds=ROUND_TRIP_S)
                ours = _Sampler(run, bank, "receiver", partial(_results_of_receiver, receiver, feeder))
                run.compare(name, Side("receiver", ours.sample), Side("SQLAlchemy", plain.sample))


@dataclass
class _Sampler:
    """One side, whose inbox is `process`. `prepare` takes a list for the results' milliseconds, and their number."""

    run: Run
    bank: Bank
    process: str
    prepare: Callable[[list[float], int], Backlog]
    is_warm: bool = False

    def sample(self) -> Sample:
        """Measure once, after a warm-up the first time."""
        if not self.is_warm:
            self._sample(WARM_UP_REQUESTS)
            self.is_warm = True
        return self._sample(LEAST_REQUESTS)

    def _sample(self, requests: int) -> Sample:
        took_ms: list[float] = []
        inbox = Inbox(partial(self.prepare, took_ms), RESULTS_PER_S)
        sample = self.bank.sample(WALLETS, inbox, self.run.scaled(requests))
        values = {
            "p50 ms to commit": percentile(took_ms, 50),
            "p99 ms to commit": percentile(took_ms, 99),
            "inbox's CPU ms": sample.cpu_ms[self.process],
            "all CPU ms": sum(sample.cpu_ms.get(process, 0) for process in (self.process, "node", "mysqld")),
        }
        return replace(sample, values={**sample.values, **values})


def _results_of_receiver(receiver: Receiver, feeder: Agent, took_ms: list[float], count: int) -> Backlog:
    task_ids = [new_id() for _ in range(count)]

    def store() -> float:
        begun = time.time()
        arrived = feeder.call("feed", subscription_id=receiver.subscription_id, task_ids=task_ids, rate=RESULTS_PER_S)
        ended = max(receiver.times_of(task_ids))
        took_ms.extend((receiver.committed[task_id] - since) * 1000 for task_id, since in arrived.items())
        return ended - begun

    return Backlog(task_ids, store, receiver.until_acknowledged)


def _plain_results(
    started: Callable[[], Agent], feeder: Agent, unread: str, took_ms: list[float], count: int
) -> Backlog:
    inbox = started()
    task_ids = inbox.call("prepare", count=count, wallets=WALLETS)["task_ids"]

    def store() -> float:
        begun = time.time()
        feeder.ask("feed", subscription_id=unread, task_ids=task_ids, rate=RESULTS_PER_S)
        took_ms.extend(inbox.call("store_steadily", rate=RESULTS_PER_S)["ms"])
        ended = time.time()
        feeder.answer()
        return ended - begun

    return Backlog(task_ids, store)

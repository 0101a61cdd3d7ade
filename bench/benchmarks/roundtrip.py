"""From the COMMIT of an order to the result in the order's row: Orbit with outbox and receiver, and procrastinate.

procrastinate defers its job in the order's transaction, and its task writes the row. Each side has its own processes
for the application and the worker. Orbit also has a node and `receiver consume`, or a node and `receiver work`, which
replaces its worker. Its task and result function are async, or plain as in the README, with child processes.
"""

from __future__ import annotations

from contextlib import ExitStack, contextmanager
from functools import partial
from statistics import median
from typing import TYPE_CHECKING, Final

from bench.harness.rounds import Run, Sample, Side
from bench.orbit import running_orbit
from bench.peers.procrastinate import running_procrastinate
from bench.receiver import running_receiver

if TYPE_CHECKING:
    from collections.abc import Iterator

    from bench.harness.agent import Agent
    from bench.harness.system import System

AT_A_TIME: Final = 32


def measure(run: Run) -> None:
    """Compare under load, and with one order at a time. New cases go last: BENCH_AGAINST pairs them in order."""
    orders = run.scaled(3_000, least=AT_A_TIME)
    load = {f"{AT_A_TIME} at a time": partial(_rush, orders)}
    every = load | {
        "idle, 50 ms between orders": partial(_trickle, max(2, orders // 100), 0.05),
        "idle, 3 s between orders": partial(_trickle, max(1, orders // 1000), 3),
    }
    with (
        running_procrastinate(run) as other,
        other.agent("procrastinate_shop", str(AT_A_TIME)) as other_shop,
        other.agent("procrastinate_worker", str(AT_A_TIME)),
    ):
        _rush(100, other, other_shop)  # opens connections
        for suffix, command, handler, cases in (
            ("", "consume", "bench.agents.on_result:pay", every),
            (", batch handler", "consume", "bench.agents.on_result:payments", load),
            (", receiver work", "work", "bench.agents.app:app", every),
            (", child processes", "work", "bench.agents.app:plain", every),
        ):
            if not run.wants(*(case + suffix for case in cases)):
                continue
            with _running_shop(run, command, handler) as (orbit, shop):
                for case, how in cases.items():
                    reference = Side("procrastinate", partial(how, other, other_shop))
                    run.compare(case + suffix, Side("Orbit", partial(how, orbit, shop)), reference)


@contextmanager
def _running_shop(run: Run, command: str, handler: str) -> Iterator[tuple[System, Agent]]:
    """Start a new platform, because an earlier receiver's subscription would still get a delivery of each result."""
    with running_orbit(run) as orbit, ExitStack() as stack:
        table = f"{orbit.sandbox.receiver_dsn.database}.placed"
        orbit.sql(f"CREATE TABLE {table} (order_key VARCHAR(32) PRIMARY KEY, paid BOOL NOT NULL)")
        shop = stack.enter_context(orbit.agent("shop", str(AT_A_TIME)))
        if command == "consume":
            stack.enter_context(orbit.agent("worker", str(AT_A_TIME)))
        stack.enter_context(running_receiver(orbit, shop, 1, command, RECEIVER_HANDLER=handler))
        _rush(100, orbit, shop)
        yield orbit, shop


def _rush(orders: int, system: System, shop: Agent) -> Sample:
    cpu = system.cpu()
    took = shop.call("rush", orders=orders, concurrency=AT_A_TIME)
    return Sample({"tasks/s": orders / (took["ended"] - took["begun"])}, system.cpu_ms(cpu, orders))


def _trickle(orders: int, pause_s: float, _: System, shop: Agent) -> Sample:
    return Sample({"p50 ms": median(shop.call("trickle", orders=orders, pause_s=pause_s)["latencies_ms"])})

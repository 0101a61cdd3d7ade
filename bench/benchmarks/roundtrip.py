"""From the COMMIT of an order to the result in the order's row: Orbit with outbox and receiver, and procrastinate.

procrastinate defers its job in the order's transaction, and its task writes the row. Each side has its own processes
for the application and the worker. Orbit also has a node and `receiver consume`, or a node and `receiver work`, which
replaces its worker.
"""

from __future__ import annotations

from contextlib import ExitStack
from functools import partial
from statistics import median
from typing import TYPE_CHECKING, Final

from bench.harness.rounds import Run, Sample, Side
from bench.orbit import running_orbit
from bench.peers.procrastinate import running_procrastinate
from bench.receiver import running_receiver

if TYPE_CHECKING:
    from collections.abc import Callable

    from bench.harness.agent import Agent
    from bench.harness.system import System

AT_A_TIME: Final = 32


def measure(run: Run) -> None:
    """Compare under load, and with one order at a time."""
    orders = run.scaled(3_000, least=AT_A_TIME)
    with ExitStack() as stack:
        orbit, other = stack.enter_context(running_orbit(run)), stack.enter_context(running_procrastinate(run))
        table = f"{orbit.sandbox.receiver_dsn.database}.placed"
        orbit.sql(f"CREATE TABLE {table} (order_key VARCHAR(32) PRIMARY KEY, paid BOOL NOT NULL)")
        shop = stack.enter_context(orbit.agent("shop", str(AT_A_TIME)))
        other_shop = stack.enter_context(other.agent("procrastinate_shop", str(AT_A_TIME)))
        stack.enter_context(other.agent("procrastinate_worker", str(AT_A_TIME)))

        def compare(case: str, how: Callable[[System, Agent], Sample]) -> None:
            run.compare(
                case, Side("Orbit", partial(how, orbit, shop)), Side("procrastinate", partial(how, other, other_shop))
            )

        def compare_all(suffix: str) -> None:
            _rush(100, orbit, shop)
            compare(f"{AT_A_TIME} at a time{suffix}", partial(_rush, orders))
            compare(f"idle, 50 ms between orders{suffix}", partial(_trickle, max(2, orders // 100), 0.05))
            compare(f"idle, 3 s between orders{suffix}", partial(_trickle, max(1, orders // 1000), 3))

        receiver = partial(running_receiver, orbit, shop)
        _rush(100, other, other_shop)  # opens connections
        with receiver(1, "work", RECEIVER_NAME="app", RECEIVER_HANDLER="bench.agents.app:app"):
            compare_all(", receiver work")
        stack.enter_context(orbit.agent("worker", str(AT_A_TIME)))
        with receiver(RECEIVER_HANDLER="bench.agents.on_result:pay"):
            compare_all("")
        with receiver(RECEIVER_NAME="batched", RECEIVER_HANDLER="bench.agents.on_result:payments"):
            _rush(100, orbit, shop)
            compare(f"{AT_A_TIME} at a time, batch handler", partial(_rush, orders))


def _rush(orders: int, system: System, shop: Agent) -> Sample:
    cpu = system.cpu()
    took = shop.call("rush", orders=orders, concurrency=AT_A_TIME)
    return Sample({"tasks/s": orders / (took["ended"] - took["begun"])}, system.cpu_ms(cpu, orders))


def _trickle(orders: int, pause_s: float, _: System, shop: Agent) -> Sample:
    return Sample({"p50 ms": median(shop.call("trickle", orders=orders, pause_s=pause_s)["latencies_ms"])})

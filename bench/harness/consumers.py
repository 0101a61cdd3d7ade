"""Several `receiver consume` on one subscription of a separate Orbit. They and their node reach MySQL by a proxy."""

from __future__ import annotations

import time
from contextlib import ExitStack, contextmanager
from functools import cache
from typing import TYPE_CHECKING, Final

from bench.harness.distant import ROUND_TRIP_S, running_proxy
from bench.harness.idle import cpu_ticks, idle_share
from bench.harness.peer import wait_until
from bench.harness.rounds import Run, Sample, Side
from bench.orbit import run_folder, running_orbit
from bench.receiver import running_receiver
from orbit.sandbox.node import Node

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

_BEGUN: Final = "SELECT 1 FROM deliveries WHERE delivery_no > %s AND attempts > 0 LIMIT 1"


def consumers(run: Run, stack: ExitStack, count: int, events: int) -> Side:
    """A side that stores backlogs of `events`. It starts with its first sample, and ends with the stack."""
    started = cache(lambda: stack.enter_context(_running(run, count, events)))
    return Side(f"{count} consumers" if count > 1 else "1 consumer", lambda: started()(events))


@contextmanager
def _running(run: Run, count: int, events: int) -> Iterator[Callable[[int], Sample]]:
    with running_orbit(run) as orbit, running_proxy(orbit.sandbox.server) as proxy, ExitStack() as stack:
        sandbox, address = orbit.sandbox, proxy.call("address")
        orders = f"{sandbox.receiver_dsn.database}.orders"
        orbit.sql(f"CREATE TABLE {orders} (id SERIAL PRIMARY KEY, task_id CHAR(32), state VARCHAR(32))")
        # The sandbox's own node, which has no delay, only prepares the backlogs.
        environ = orbit.environ | {"ORBIT_MYSQL_DSN": sandbox.platform_dsn.with_host(**address).render()}
        node = Node(environ, stack.enter_context(run_folder()), log_to_stderr=False)
        stack.callback(node.stop)
        stack.enter_context(orbit.counting("node", node.pid))
        stack.enter_context(orbit.counting("proxy", proxy.pid))
        settings = {
            "ORBIT_URL": node.url,
            "ORBIT_RECEIVER_DSN": sandbox.receiver_dsn.with_host(**address).render(),
            "RECEIVER_HANDLER": "bench.agents.on_result:with_name",
            "RECEIVER_ACCEPT_ANY_ORDER": "1",
        }
        producer = stack.enter_context(orbit.agent("producer"))
        receiver = stack.enter_context(running_receiver(orbit, producer, count, **settings))
        receiver.until_consuming()
        proxy.call("delay", seconds=ROUND_TRIP_S)

        def statements() -> int:
            return (orbit.statements(sandbox.platform_dsn) + orbit.statements(sandbox.receiver_dsn)).total()

        def store(backlog: int) -> Sample:
            total = len(receiver.committed) + backlog
            ((last,),) = orbit.sql("SELECT COALESCE(MAX(delivery_no), 0) FROM deliveries")
            receiver.gather(backlog)
            before, cpu = statements(), orbit.cpu()
            receiver.resume()
            wait_until(lambda: bool(orbit.sql(_BEGUN, last)), "the first delivery")
            begun, ticks = time.time(), cpu_ticks()
            receiver.until_committed(total)
            idle = idle_share(ticks)
            receiver.until_acknowledged()
            rate = backlog / (max(receiver.committed.values()) - begun)
            values = {"events/s": rate, "statements": (statements() - before) / backlog}
            sample = Sample(values, orbit.cpu_ms(cpu, backlog), {"idle CPU %": idle * 100})
            if orbit.sql(f"SELECT COUNT(*), COUNT(DISTINCT task_id) FROM {orders}") != [(total, total)]:
                raise RuntimeError(f"not each of {total} results has exactly one row")
            return sample

        store(events // 4)  # opens connections, and lets the consumers learn the handler's speed
        yield store

"""The outbox's relay in `receiver consume`: a backlog compared with `submit_many`, its memory, and its delays."""

from __future__ import annotations

import random
import time
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from bench.benchmarks.memory import resident_mib
from bench.harness.rounds import Run, Sample, Side, limits
from bench.orbit import running_orbit
from bench.receiver import running_receiver
from orbit.protocol.http.batch import SUBMIT_MAX
from orbit.protocol.json.values import new_id
from receiver.outbox.relay import BATCHES
from receiver.outbox.request import row_of

if TYPE_CHECKING:
    from bench.harness.agent import Agent
    from bench.orbit import Orbit
    from orbit.sdk import OrbitClient

QUIET_S: Final = 3.0
"""After so long, the relay polls as rarely as it ever does."""
CHUNK: Final = 100_000


class _Table:
    """The outbox, filled by MySQL itself, so that no application competes for the CPU."""

    def __init__(self, orbit: Orbit) -> None:
        self._orbit = orbit
        self._name = f"{orbit.sandbox.receiver_dsn.database}.receiver_outbox"

    def fill(self, count: int, state: str = "waiting") -> str:
        """Add rows, and return what their keys begin with."""
        row, prefix = row_of("bench", {"at": time.monotonic()}, "key", {}), new_id()[:24]
        self._orbit.sql(
            f"INSERT /*+ SET_VAR(cte_max_recursion_depth = {count}) */ INTO {self._name} (operation_key, queue_id,"
            " handler, request, request_bytes, request_sha256, state, created_at, due_at)"
            f" WITH RECURSIVE numbers (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers WHERE n < {count})"
            " SELECT CONCAT(%s, LPAD(n, 8, '0')), '', 'bench', UNHEX(%s), %s, %s, %s, UTC_TIMESTAMP(6),"
            " UTC_TIMESTAMP(6) FROM numbers",
            *(prefix, row["request_hex"], row["request_bytes"], row["request_sha256"], state),
        )
        return prefix

    def submitted(self, prefix: str) -> tuple[Any, ...]:
        """Wait until these rows are submitted. Return when the first was written, and the first and last submitted."""
        times = f"SELECT MIN(created_at), MIN(due_at), MAX(due_at) FROM {self._name} WHERE operation_key LIKE %s"
        while True:
            time.sleep(0.25)  # rarely, because each question takes a new connection
            if not self._orbit.sql(f"SELECT 1 FROM {self._name} WHERE state = 'waiting' LIMIT 1"):
                (found,) = self._orbit.sql(times, f"{prefix}%")
                if found[0] is not None:
                    return found


def measure(run: Run) -> None:
    """Measure with an empty table, and the backlog again with a full one."""
    tasks, old = run.scaled(20_000, least=3 * SUBMIT_MAX), run.scaled(1_000_000)
    with (
        running_orbit(run) as orbit,
        orbit.agent("producer") as producer,
        running_receiver(orbit, producer, RECEIVER_HANDLER="bench.agents.on_result:chain"),
    ):
        table = _Table(orbit)
        table.submitted(table.fill(tasks // 5))
        first = _memory(orbit)
        relay = Side("relay", partial(_backlog, orbit, table, tasks))
        direct = Side("submit_many", partial(_direct, orbit, producer, tasks))
        run.compare("backlog", relay, direct)
        run.compare("peak memory", Side("after all backlogs", lambda: _memory(orbit)), Side("first", lambda: first))
        run.compare("a row of another process", Side("relay", partial(_delay, table)), limits(ms=1000))
        run.compare("a handler's row", Side("relay", partial(_delay, table, orbit)), limits(ms=100))
        for done in range(0, old, CHUNK):
            table.fill(min(CHUNK, old - done), "submitted")
        run.compare(f"backlog behind {old} submitted rows", relay, direct)


def _backlog(orbit: Orbit, table: _Table, tasks: int) -> Sample:
    prefix, cpu = table.fill(tasks), orbit.cpu()
    _, begun, ended = table.submitted(prefix)
    # The time begins with the end of the first batch, so those that were under way then do not count.
    rate = (tasks - BATCHES * SUBMIT_MAX) / (ended - begun).total_seconds()
    return Sample({"tasks/s": rate}, orbit.cpu_ms(cpu, tasks))


def _direct(orbit: Orbit, producer: Agent, tasks: int) -> Sample:
    cpu = orbit.cpu()
    took = producer.call("submit_many", tasks=tasks, each=SUBMIT_MAX)
    return Sample({"tasks/s": tasks / (took["ended"] - took["begun"])}, orbit.cpu_ms(cpu, tasks))


def _memory(orbit: Orbit) -> Sample:
    return Sample({"receiver MiB": resident_mib(orbit.processes["receiver"], "VmHWM")})


def _delay(table: _Table, orbit: Orbit | None = None) -> Sample:
    """The time from the INSERT of one row until it is marked as submitted. With `orbit`, a handler writes it."""
    time.sleep(QUIET_S * random.uniform(1, 1.25))
    prefix = table.fill(1) if orbit is None else f"after-{orbit.call(_cancelled)}"
    written, _, submitted = table.submitted(prefix)
    return Sample({"ms": (submitted - written).total_seconds() * 1000})


async def _cancelled(client: OrbitClient) -> str:
    task = await client.submit("nobody", {})
    return (await client.cancel_task(task.task_id)).task_id

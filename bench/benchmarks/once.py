"""A Celery task that inserts one row, with `once` and with `atomic`; and skipping steps, beside running them.

One worker with an embedded Orbit and our result backend gets 20 tasks a second. The figures are for one task, and the
CPU time is that of the worker, with its children and its node, and of MySQL. The steps are empty, and their memory is
the growth of their child's peak.
"""

from __future__ import annotations

from functools import partial
from itertools import count, tee
from typing import TYPE_CHECKING, Any, Final

from bench.benchmarks.application import sender
from bench.benchmarks.exactly_once import run_tasks
from bench.embedded import Embedded, running_embedded
from bench.harness.project import OUR_BACKEND
from bench.harness.rounds import Run, Sample, Side
from orbit.sandbox.mysql.server import admin_cursor

if TYPE_CHECKING:
    from collections.abc import Iterator

    from bench.harness.agent import Agent

KINDS: Final = ("once", "atomic")
TASKS_A_SECOND: Final = 20


def measure(run: Run) -> None:
    """Compare both kinds of task, and both runs of a task with steps."""
    with running_embedded(run) as system:
        system.environ |= {
            "DJANGO_SETTINGS_MODULE": "bench.agents.flows_settings",
            "CELERY_RESULT_BACKEND": OUR_BACKEND,
        }
        with admin_cursor(system.server.admin.with_database(system.dsn.database)) as cursor:
            cursor.execute("CREATE TABLE credits (id INT AUTO_INCREMENT PRIMARY KEY, wallet_id INT)")
        with (
            sender(system, system.server, system.dsn, "receipts") as producer,
            system.worker("bench.agents.receipts:app"),
        ):
            for kind in KINDS:
                run_tasks(system, producer, kind, 40, a_second=1000)  # opens the children's connections
            tasks = run.scaled(200, least=10)
            run.compare("one row", *(Side(kind, partial(_cost, system, producer, kind, tasks)) for kind in KINDS))
            # One task measures both sides of a round.
            costs = tee(producer.call("steps", count=run.scaled(10_000)) for _ in count())
            sides = zip(("skipped", "run"), costs, strict=True)
            run.compare("10,000 steps", *(Side(name, partial(_steps, name, own)) for name, own in sides))


def _cost(system: Embedded, producer: Agent, kind: str, tasks: int) -> Sample:
    statements, cpu = system.statements(), system.cpu()
    run_tasks(system, producer, kind, tasks, a_second=TASKS_A_SECOND)
    cpu_ms, used = system.cpu_ms(cpu, tasks), system.statements() - statements
    values = {"commits": used["commit"] / tasks, "statements": used.total() / tasks}
    return Sample(values | {"CPU ms": cpu_ms["receiver"] + cpu_ms["mysqld"]}, cpu_ms)


def _steps(name: str, costs: Iterator[dict[str, Any]]) -> Sample:
    cost = next(costs)[name]
    return Sample({"ms": cost["ms"]}, facts={"MiB": cost["MiB"]})

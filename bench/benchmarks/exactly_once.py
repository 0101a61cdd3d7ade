"""What MySQL commits and keeps for a Celery task with one small argument: with `exactly_once`, and without.

Orbit is embedded, and nothing listens for a task's success. The application has no result backend in the first case,
and ours in the second, on both sides. Both get the same number of tasks in a second, because that decides how many
share a COMMIT. The sender's COMMIT is not counted, but its bytes are. Tables grow by whole pages, so their figure needs
some hundred tasks in a round.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

from bench.benchmarks.application import sender
from bench.embedded import Embedded, running_embedded
from bench.harness.meters import binary_log_bytes, table_bytes
from bench.harness.peer import wait_until
from bench.harness.rounds import Run, Sample, Side
from orbit.sandbox.mysql.server import admin_cursor

if TYPE_CHECKING:
    from bench.harness.agent import Agent

CASES: Final[dict[str, dict[str, str]]] = {
    "one small argument": {},
    "with a stored result": {"CELERY_RESULT_BACKEND": "receiver.celery:Backend"},
}
"""The variables of each case."""
TASKS_A_SECOND: Final = 40
# A task that follows from a result enters the outbox in that result's transaction, so this also waits for it.
_FINISHED: Final = """
    SELECT 1 FROM DUAL
    WHERE (SELECT COUNT(*) FROM receiver_outbox) = (SELECT COUNT(*) FROM receiver_task_views WHERE state = 'SUCCEEDED')
    AND NOT EXISTS (SELECT 1 FROM orbit_deliveries WHERE acked_at IS NULL)
"""


def measure(run: Run) -> None:
    """Compare both kinds on one worker, for each case."""
    for case, variables in CASES.items():
        if run.wants(case):
            with running_embedded(run) as system:
                system.environ |= variables
                _compare(run, case, system)


def _compare(run: Run, case: str, system: Embedded) -> None:
    kinds, tasks = ("exactly_once", "plain"), run.scaled(600, least=40)
    with sender(system, system.server, system.dsn, "once") as producer, system.worker("bench.agents.once:app"):
        for kind in kinds:
            run_tasks(system, producer, kind, 20)  # opens connections
        run.compare(case, *(Side(kind, partial(_cost, system, producer, kind, tasks)) for kind in kinds))


def run_tasks(system: Embedded, producer: Agent, kind: str, tasks: int, *, a_second: int = TASKS_A_SECOND) -> None:
    """Send tasks, and wait until their results are stored and acknowledged."""
    producer.call("send", kind=kind, tasks=tasks, every_s=1 / a_second)
    with admin_cursor(system.server.admin.with_database(system.dsn.database)) as cursor:
        wait_until(lambda: bool(cursor.execute(_FINISHED)), "all results stored and acknowledged", 120, poll_s=0.1)


def _cost(system: Embedded, producer: Agent, kind: str, tasks: int) -> Sample:
    admin, database = system.server.admin, system.dsn.database
    tables, log, statements = table_bytes(admin, database), binary_log_bytes(admin), system.statements()
    run_tasks(system, producer, kind, tasks)
    used = system.statements() - statements
    logged = binary_log_bytes(admin) - log
    grown = table_bytes(admin, database) - tables
    return Sample(
        {
            "commits": used["commit"] / tasks,
            "kB in tables": grown.total() / tasks / 1000,
            "kB in the binary log": logged / tasks / 1000,
        },
        facts={"statements": used.total() / tasks}
        | {f"{name} kB": size / tasks / 1000 for name, size in grown.items()},
    )

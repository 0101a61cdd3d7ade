"""A Django project with an embedded Orbit whose tables are as after six days of work, for the dashboard."""

from __future__ import annotations

import uuid
from contextlib import contextmanager
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from bench.agents.dashboard import NAMES, SLOTS
from bench.copies import Originals, without_redo_log
from bench.embedded import embedded_on
from bench.harness.peer import wait_until
from bench.harness.project import manage
from orbit.sandbox.mysql.server import admin_cursor

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping
    from pathlib import Path

    from orbit.sandbox import MySQLServer

APP: Final = "bench.agents.dashboard:app"
STORED_SPAN: Final = timedelta(days=6)
"""The worker removes tasks after a week."""
WAITING_SPAN: Final = timedelta(minutes=30)
ROUTINE_S: Final = 900.0
"""The deadline for a worker that must go through all copies."""


class Call(NamedTuple):
    """A task, how it acts, and a queue if that is not its own."""

    name: str
    act: str = "return"
    queue: str | None = None


def _filled_up(total: int, special: Mapping[Call, int]) -> dict[Call, int]:
    """Share the rest among all names. The n-th is n² times as rare as the first, but has one task at least."""
    rest, weights = total - sum(special.values()), [1 / place**2 for place in range(1, len(NAMES) + 1)]
    shares = {Call(name): round(rest * weight / sum(weights)) or 1 for name, weight in zip(NAMES, weights, strict=True)}
    shares[Call(NAMES[0])] += rest - sum(shares.values())
    return {**special, **shares}


FAILED: Final = Call(NAMES[0], "ConnectionError")
REPAIRED: Final = Call(NAMES[1], "ConnectionError")
"""A person has retried it, and then it has succeeded."""
RETRIED: Final = Call(NAMES[0], "retry")
CHORD: Final = Call(NAMES[3], "chord")
STORED: Final = _filled_up(
    10_000,
    {
        Call(NAMES[0], queue="reports"): 200,
        Call(NAMES[4], queue="celery"): 100,
        RETRIED: 200,
        Call(NAMES[1], "expire"): 20,
        FAILED: 45,
        REPAIRED: 20,
        Call(NAMES[2], "TimeoutError"): 20,
        Call(NAMES[1], "KeyError", "reports"): 10,
        Call(NAMES[7], "ValueError"): 5,
        Call(NAMES[2], "crash"): 5,
        Call("shop.credit", "KeyError"): 5,
        Call("shop.credit", "ValueError"): 2,
        CHORD: 5,
        Call("shop.step", "after"): 1,
    },
)
WAITING: Final = _filled_up(1_000, {Call(NAMES[0], queue="reports"): 30, Call(NAMES[1], "later"): 100})

_UNFINISHED: Final = """
    SELECT (SELECT COUNT(*) FROM receiver_outbox WHERE state = 'waiting')
        + (SELECT COUNT(*) FROM orbit_tasks
            WHERE state IN ('WAITING', 'LEASED', 'RUNNING') AND available_at < UTC_TIMESTAMP(6))
        + (SELECT COUNT(*) FROM orbit_deliveries WHERE state IN ('PENDING', 'LEASED') AND cause IS NULL)
        + (SELECT COUNT(*) = 0 FROM receiver_joins WHERE state = 'held')
"""
_UNSENT: Final = "SELECT COUNT(*) FROM receiver_outbox WHERE state = 'waiting'"
_FREE_SLOTS: Final = f"SELECT {SLOTS} - COUNT(*) FROM orbit_tasks WHERE state = 'RUNNING'"
_UNCHECKED: Final = """
    SELECT delivery_no
        > COALESCE((SELECT value->>'$.checkpoint.after' FROM receiver_state WHERE name LIKE 'checked:%%'), 0)
    FROM orbit_deliveries WHERE created_at < UTC_TIMESTAMP() - INTERVAL 1 HOUR ORDER BY delivery_no DESC LIMIT 1
"""
_UNSUMMED: Final = "SELECT NOT EXISTS (SELECT 1 FROM orbit_sum_watermarks WHERE name = 'finished')"


class Shop:
    """Runs a real task of each kind, and fills the tables with copies of these. `ids` has those of the stored ones."""

    def __init__(self, server: MySQLServer, folder: Path, stored: int) -> None:
        folder.mkdir()
        self.stored, self.waiting = stored, stored // 10
        self.system = embedded_on(server, folder)
        self.system.environ |= {
            "DJANGO_SETTINGS_MODULE": "bench.agents.dashboard_settings",
            "BENCH_FOLDER": str(folder),
        }
        self.admin = server.admin.with_database(self.system.dsn.database)
        manage(self.system, "migrate")
        with self.system.worker(APP):
            self.ids = self._send(STORED)
            self._until_none(_UNFINISHED, "each kind of task has ended")
            self._repair(self.ids[REPAIRED])
            ended = self._originals(STORED, self.ids)
            with self._busy():
                ids = self._send(WAITING)
                self._until_none(_UNSENT, "Orbit has the waiting tasks")
                self._in_orbit = self._originals(WAITING, ids)
        self._in_outbox = self._originals(WAITING, self._send(WAITING))
        with without_redo_log(self.admin):
            ended.copy(stored, STORED_SPAN)

    @contextmanager
    def behind_busy_worker(self) -> Iterator[None]:
        """Let tasks wait in Orbit, while a worker runs whose slots are all taken."""
        self._sql("DELETE FROM orbit_task_sums")
        self._sql("DELETE FROM orbit_sum_watermarks")
        with self.system.worker(APP), self._busy():
            self._in_orbit.copy(self.waiting, WAITING_SPAN)
            yield

    def await_routines(self) -> None:
        """Wait until the worker has done for the copies what it does about once a minute for new tasks."""
        self._until_none(_UNCHECKED, "the worker has compared the inbox with Orbit")
        self._until_none(_UNSUMMED, "the worker has added up the tasks")

    def fill_outbox(self) -> None:
        """Let further tasks wait in the outbox. No worker may run."""
        self._in_outbox.copy(self.waiting, WAITING_SPAN)

    @contextmanager
    def _busy(self) -> Iterator[None]:
        released = self.system.folder / "released"
        released.unlink(missing_ok=True)
        try:
            self._send({Call(name, "block"): 1 for name in NAMES[:SLOTS]})
            self._until_none(_FREE_SLOTS, "all slots are taken")
            yield
        finally:
            released.touch()

    def _repair(self, celery_id: str) -> None:
        (self.system.folder / "repaired").touch()
        task_id = self._sql("SELECT task_id FROM orbit_tasks WHERE LOCATE(%s, labels)", celery_id)
        manage(self.system, "orbit", "task", "retry", task_id)
        self._until_none(_UNFINISHED, "the retry has ended")

    def _send(self, calls: Mapping[Call, int]) -> dict[Call, str]:
        ids = {call: str(uuid.uuid4()) for call in calls}
        with self.system.agent("dashboard") as sender:
            sender.call("send", calls=[(call.name, call.act, task_id, call.queue) for call, task_id in ids.items()])
        return ids

    def _originals(self, shares: Mapping[Call, int], ids: Mapping[Call, str]) -> Originals:
        return Originals(self.admin, {ids[call]: share for call, share in shares.items()})

    def _until_none(self, query: str, what: str) -> None:
        wait_until(lambda: not self._sql(query), what, ROUTINE_S, poll_s=0.5)

    def _sql(self, text: str, *values: Any) -> Any:
        """Return the first value of the answer, if it has one."""
        with admin_cursor(self.admin) as cursor:
            cursor.execute(text, values)
            return (cursor.fetchone() or (None,))[0]

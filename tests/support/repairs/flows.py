"""Random chords and tasks with `after`, a backup before, amid or after them, a restore and a replay.

No step has two rows afterwards, and no callback lacks a value. A flow that the backup has, or that had ended, is whole
again, unless `status` names its chord as lost. No row stays blocked. `nox -s repairs` prints how sequences end.
"""

import json
import os
import random
import sys
from collections import Counter
from contextlib import contextmanager
from typing import NamedTuple
from unittest.mock import patch

from orbit.mysql.dsn import DSN
from orbit.runtime.shutdown import Shutdown
from orbit.sandbox.mysql.cache import CACHE_VARIABLE, cache_root
from receiver.app.worker import running_worker
from receiver.core.settings import load_consume_settings
from receiver.core.setup.lost_orders import ROW_LOST
from tests.support.database.in_memory import cache_in_memory
from tests.support.processes.waiting import wait_until
from tests.support.receiver.apps import chord_and_join_jobs as orders
from tests.support.receiver.fixtures.manual_examples import engine_of
from tests.support.repairs.scene import DEADLINE_S, scene

KINDS = ("chord", "chord-in-chain", "chord-of-body", "named-chord-of-body", "after", "after-of-result")
_WITHOUT_FIRST = ("chord", "after")
_MISSES_MEMBERS = (
    "state = 'WAITING' AND task_id IN (SELECT task_id FROM attempts WHERE error_code = 'CHORD_INCOMPLETE')"
)
"""Only the attempts have the code, until the task has ended."""
_NOT_RETRIED = "task_id NOT IN (SELECT retry_of FROM tasks WHERE retry_of IS NOT NULL)"
_BUSY_IN_ORBIT = (
    "SELECT 1 FROM tasks WHERE state NOT IN ('SUCCEEDED', 'FAILED', 'CANCELLED') AND handler <> 'test'"
    f" AND {_NOT_RETRIED} AND NOT ({_MISSES_MEMBERS} AND payload REGEXP %s)"
)
"""The task of a lost chord waits in vain."""
_HAS_AFTER = "state = 'blocked' AND due_at < UTC_TIMESTAMP(6) + INTERVAL 1 DAY"
_BUSY_IN_OUTBOX = (
    "SELECT 1 FROM receiver_outbox WHERE state = 'waiting'"
    f" OR {_HAS_AFTER} AND (LENGTH(request) > request_bytes"
    " OR NOT EXISTS (SELECT 1 FROM receiver_joins AS j JOIN receiver_members AS m USING (join_id)"
    " LEFT JOIN receiver_outbox AS o ON o.operation_key = m.member_id"
    " WHERE j.operation_key = receiver_outbox.operation_key AND o.state = 'refused'))"
)
"""A task with `after` is on its way unless a member of it waits for a person."""
_IN_REVIEW = f"state = 'NEEDS_REVIEW' AND {_NOT_RETRIED}"
_HELD_WITHOUT_ROW = (
    "SELECT 1 FROM receiver_quarantine WHERE detail = %s AND event_id NOT IN (SELECT event_id FROM receiver_inbox)"
)


class Plan(NamedTuple):
    """`backup_at` and `stop_at` are shares of the flows' rows. Without `backup_at`, the backup is older than they."""

    backup_at: float | None
    stop_at: float = 1
    is_live: bool = False
    renames: bool = False
    resubmits: bool = False
    kinds: tuple[str, ...] = KINDS


def plan_of(dice):
    backup_at = dice.choice([None, 0, dice.random(), dice.random(), 1])
    stop_at = dice.choice([1, dice.uniform(backup_at or 0, 1)])
    return Plan(backup_at, stop_at, *(dice.random() < 0.4 for _ in range(3)), tuple(dice.choices(KINDS, k=6)))


def words_of(kind):
    return {*orders.PARTS, orders.TOTAL} | (set() if kind in _WITHOUT_FIRST else {"first"})


class Flows:
    def __init__(self, scene):
        self.scene, self.sql = scene, scene.ours.sql
        self.callbacks = {}

    def send(self, name, kind):
        if kind.startswith("after"):
            is_derived = kind == "after-of-result"
            statements = [orders.step.statement([name, "first"])] if is_derived else orders.join_of(name, keyed=True)
            with engine_of(DSN.parse(self.scene.variables["ORBIT_RECEIVER_DSN"])).begin() as connection:
                for statement in statements:
                    connection.execute(statement)
        elif kind == "chord":
            self.callbacks[name] = orders.chord_of(name).delay().id
        elif kind == "chord-in-chain":
            self.callbacks[name] = (orders.plain.si(name, "first") | orders.chord_of(name)).delay().id
        else:
            orders.fan_out.delay(name, name if kind.startswith("named") else None)

    @contextmanager
    def working(self):
        settings = load_consume_settings(self.scene.variables)
        self.scene.end_claims()
        with self.scene.running(lambda: running_worker(settings.handler, settings, Shutdown(), DEADLINE_S)):
            yield

    def lost(self):
        return [one for (one,) in self.sql("SELECT SUBSTRING(join_id, 7) FROM receiver_joins WHERE state = 'unknown'")]

    def _hurry(self):
        """End the pauses before checks and attempts. Row by row, because a search could deadlock with the worker."""
        orbit = self.scene.orbit.sql
        for row in orbit(f"SELECT task_id FROM tasks WHERE {_MISSES_MEMBERS}"):
            orbit("UPDATE tasks SET available_at = created_at WHERE task_id = %s", *row)
        for row in self.sql(f"SELECT operation_key, queue_id FROM receiver_outbox WHERE {_HAS_AFTER}"):
            self.sql("UPDATE receiver_outbox SET due_at = created_at WHERE operation_key = %s AND queue_id = %s", *row)

    def _accept_lost_rows(self):
        """Do as the manual says for tasks that were still open when the restore lost their rows. No step has an id."""
        for task_id, key in self.scene.orbit.sql(f"SELECT task_id, operation_key FROM tasks WHERE {_IN_REVIEW}"):
            if not self.sql("SELECT 1 FROM receiver_outbox WHERE operation_key = %s", key):
                self.scene.client.retry_task(f"retry-{task_id}", task_id)
        if self.sql(_HELD_WITHOUT_ROW, ROW_LOST):
            self.replay()

    def _is_quiet(self):
        self._hurry()
        self._accept_lost_rows()
        stored = self.sql("SELECT COUNT(*) FROM receiver_inbox")
        is_busy = (
            self.sql(_BUSY_IN_OUTBOX)
            or self.scene.orbit.sql(_BUSY_IN_ORBIT, "|".join(["^$", *self.lost()]))
            or self.scene.orbit.sql("SELECT 1 FROM deliveries WHERE state IN ('PENDING', 'LEASED')")
        )
        return not is_busy and stored == self.sql("SELECT COUNT(*) FROM receiver_inbox")

    def finish(self):
        """Wait until nothing is on its way. The keys are the same in any order here, so a person retries all."""
        while True:
            try:
                wait_until(self._is_quiet, "the flows to come to rest", deadline_s=DEADLINE_S)
            except AssertionError as error:
                error.add_note(self.scene.run("status").output)
                raise
            if not self.scene.outbox("refused"):
                return
            assert self.scene.run("status").exit_code == 1, "status does not name the tasks that wait for a person"
            self.scene.run("outbox", "retry", *(key for key, _ in self.scene.outbox("refused")))

    def rows(self):
        return Counter(self.sql("SELECT name, word FROM steps"))

    def until_rows(self, count):
        wait_until(lambda: self.rows().total() >= count, "the steps' rows", deadline_s=DEADLINE_S)

    def replay(self):
        replayed = self.scene.run("replay --missing --accept-lost-rows")
        assert replayed.exit_code == 0, replayed.output

    def sequence(self, plan):
        """Return how the sequence has ended. Raises AssertionError if it has ended wrongly."""
        self.scene.reset()
        kinds = {f"{kind}-{number}": kind for number, kind in enumerate(plan.kinds)}
        whole = {(name, word) for name, kind in kinds.items() for word in words_of(kind)}
        backup = self.scene.ours.dump()
        for name, kind in kinds.items():
            self.send(name, kind)
        with self.working():
            if plan.backup_at is not None:
                self.until_rows(plan.backup_at * len(whole))
                backup = self.scene.ours.dump()
            self.until_rows(plan.stop_at * len(whole))
        before = self.rows()

        self.scene.ours.restore(backup)
        if plan.renames:
            self.scene.rename("b")
        if plan.resubmits:
            self.scene.run("outbox resubmit")
        if not plan.is_live:
            self.replay()
        with self.working():
            self.replay()
            self.finish()
        return self.judge(plan, kinds, whole, before)

    def judge(self, plan, kinds, whole, before):
        rows, status = self.rows(), self.scene.run("status --json")
        assert max(rows.values(), default=1) == 1, f"steps have run twice: {plan} {rows}"
        assert before.keys() <= rows.keys() <= whole, f"rows are lost, or a callback lacks values: {plan} {rows}"
        assert not self.scene.outbox("blocked"), f"rows stay blocked: {plan} {self.scene.outbox('blocked')}"

        lost = self.lost()
        assert status.exit_code == bool(lost), f"{plan} {status.output}"
        assert all(one in str(json.loads(status.stdout)["problems"]) for one in lost), status.output
        members = self.scene.orbit.sql("SELECT payload FROM tasks WHERE payload REGEXP %s", "|".join(["^$", *lost]))
        for name in {name for name, _ in whole - rows.keys()}:
            is_named = any(f'\\"{name}\\"' in payload for (payload,) in members)
            # The application's own transaction is lost with the rows that it has written, and nothing can know of it.
            is_lost_with_sender = plan.backup_at is None and plan.stop_at < 1
            assert is_lost_with_sender or (is_named and kinds[name] == "chord-of-body"), f"{name} has stopped: {plan}"
        for name, callback in self.callbacks.items():
            if (name, orders.TOTAL) in rows:
                assert orders.celery.AsyncResult(callback).result == orders.TOTAL, f"{name} has no state: {plan}"
        ending = "the flows were whole" if rows.keys() == whole else "a flow had stopped"
        return f"{ending}, and status {'named a lost chord' if lost else 'passed'}"


def run(plans):
    """Count the sequences by how they have ended."""
    ends = Counter()
    with scene(tables=orders.TABLES) as made:
        made.variables["RECEIVER_HANDLER"] = f"{orders.__name__}:app"
        with patch.dict(os.environ, made.variables):
            for plan in plans:
                ends[Flows(made).sequence(plan)] += 1
    return ends


EACH_MOMENT = (
    Plan(backup_at=None, resubmits=True),
    Plan(backup_at=0, renames=True),
    Plan(backup_at=0, stop_at=0.4),
    Plan(backup_at=0.3, stop_at=0.7, is_live=True, resubmits=True),
    Plan(backup_at=1, is_live=True),
)
"""The first sequences of each run. The seed chooses the others, but not the order of their commits."""

if __name__ == "__main__":
    os.environ[CACHE_VARIABLE] = str(cache_in_memory(cache_root(os.environ)))
    seed, sequences = map(int, sys.argv[1:])
    drawn = [plan_of(random.Random(f"{seed}.{number}")) for number in range(sequences)]
    for end, times in run([*EACH_MOMENT, *drawn][:sequences]).most_common():
        print(f"{times} sequences with flows: {end}")

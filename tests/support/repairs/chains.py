"""Random Celery chains whose rows depend on their order, a backup in the midst of them, a restore and a replay.

Afterwards the orders are as before, or `status` exits with 1 and names the tasks that explain each difference.
`nox -s repairs` prints how often each was the case.
"""

import json
import os
import random
import sys
from collections import Counter
from contextlib import contextmanager
from unittest.mock import patch

from celery import chain

from orbit.runtime.shutdown import Shutdown
from orbit.sandbox.mysql.cache import CACHE_VARIABLE, cache_root
from receiver.app.worker import running_worker
from receiver.core.settings import load_consume_settings
from tests.support.database.in_memory import cache_in_memory
from tests.support.processes.waiting import wait_until
from tests.support.receiver.celery_apps import order_jobs as orders
from tests.support.repairs.scene import DEADLINE_S, scene

MOST_ORDERS = 6
_OPEN = (
    "SELECT 1 FROM receiver_outbox AS o LEFT JOIN receiver_task_views USING (task_id)"
    " WHERE o.state IN ('waiting', 'submitted') AND task_version IS NULL"
)


def in_steps(name):
    chain(orders.create.s(name), orders.pay.s(), orders.ship.s()).delay()


def in_halves(name):
    for _ in range(2):
        orders.pay_half.delay(name)


def by_number(name):
    chain(orders.create_numbered.s(name), orders.pay_numbered.s(1 + int(name.partition("-")[2]))).delay()


ENDS = {in_steps: ("shipped", 0), in_halves: (None, 1), by_number: ("created", 0)}
"""For each way to send an order, its state and its number of bonuses at the end."""


class Shop:
    def __init__(self, scene):
        self.scene, self.sql = scene, scene.ours.sql

    @contextmanager
    def working(self):
        """Run a worker and a receiver, and at the end wait until they have nothing to do."""
        settings = load_consume_settings(self.scene.variables)
        self.scene.end_claims()
        with self.scene.running(lambda: running_worker(settings.handler, settings, Shutdown(), DEADLINE_S)):
            yield
            wait_until(lambda: not self.sql(_OPEN), "each task to have its result", deadline_s=DEADLINE_S)
            self.scene.settle()

    def rows(self):
        return {name: rest for name, *rest in self.sql("SELECT name, state, bonuses, paid FROM orders")}

    def numbers(self):
        return dict(self.sql("SELECT name, id FROM orders"))

    def held(self):
        return dict(self.sql("SELECT operation_key, handler FROM receiver_outbox WHERE state = 'refused'"))

    def requests(self, keys):
        rows = self.sql("SELECT operation_key, task_id FROM receiver_outbox")
        return [bytes(self.scene.client.get_task(task_id).payload).decode() for key, task_id in rows if key in keys]

    def sell(self, dice):
        """Run some orders to their ends. Return a backup from a moment at which only some results were stored."""
        ways = dice.sample(list(ENDS), dice.randint(1, len(ENDS)))
        sent = {f"order-{number}": dice.choice(ways) for number in range(dice.randint(2, MOST_ORDERS))}
        for name in [name for name, send in sent.items() if send is in_halves]:
            self.sql("INSERT INTO orders (name) VALUES (%s)", name)
        early = dice.randint(0, len(sent))
        stored = dice.randint(0, 2 * early)  # each order has at least two results
        with self.working():
            for name in list(sent)[:early]:
                sent[name](name)
            wait_until(
                lambda: len(self.sql("SELECT 1 FROM receiver_inbox")) >= stored, "results", deadline_s=DEADLINE_S
            )
            backup = self.scene.ours.dump()
            for name in list(sent)[early:]:
                sent[name](name)
        assert {name: tuple(row[:2]) for name, row in self.rows().items()} == {
            name: ENDS[send] for name, send in sent.items()
        }
        return backup

    def sequence(self, dice):
        """Return how the sequence has ended. Raises AssertionError if it has ended wrongly."""
        self.scene.reset()
        backup = self.sell(dice)
        before, numbers = self.rows(), self.numbers()

        self.scene.ours.restore(backup)
        self.sql("ALTER TABLE orders AUTO_INCREMENT = 1")  # it goes on after the highest number, as with a real dump
        replayed = self.scene.run("replay --missing --accept-lost-rows")
        changed = json.loads(self.scene.run("status --json").stdout).get("outbox_changed_keys", [])
        if changed:
            # Accepting old numbers is wrong on purpose: the changed tasks must then explain each row that differs.
            replayed = self.scene.run("replay --missing --accept-other-arguments")
        assert replayed.exit_code == 0, replayed.output
        with self.working():
            pass

        status, held = self.scene.run("status"), self.held()
        assert status.exit_code == bool(held), status.output
        assert all(key in status.output for key in held), status.output
        assert set(held.values()) <= {orders.bonus.name}, f"a task is held that Orbit has: {held}"

        # A step with an old number misses its own order, and hits the one that has this number now.
        missed = {name for name in before if any(name in one for one in self.requests(changed))}
        hit = {name for name, number in self.numbers().items() if number in {numbers[one] for one in missed}}
        after = self.rows()
        differing = {name for name in before.keys() | after.keys() if before.get(name) != after.get(name)}
        assert differing <= missed | hit, f"status names no task that explains why {before} became {after}"

        named = [what for what, keys in (("held tasks", held), ("tasks with other arguments", changed)) if keys]
        said = f"named {' and '.join(named)}" if named else "passed"
        return f"{'rows differed' if differing else 'the rows were as before'}, and status {said}"


def run(seed, sequences):
    """Count the sequences by how they have ended. The seed chooses the orders, but not the order of their commits."""
    ends = Counter()
    with scene(tables=orders.TABLES) as made:
        made.variables["RECEIVER_HANDLER"] = f"{orders.__name__}:app"
        with patch.dict(os.environ, made.variables):
            for number in range(sequences):
                ends[Shop(made).sequence(random.Random(f"{seed}.{number}"))] += 1
    return ends


if __name__ == "__main__":
    os.environ[CACHE_VARIABLE] = str(cache_in_memory(cache_root(os.environ)))
    for end, times in run(*map(int, sys.argv[1:])).most_common():
        print(f"{times} sequences with chains: {end}")

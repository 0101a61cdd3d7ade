"""A receiver with a handler that inserts one row for each result, and all that people and failures do to it.

It uses commands and public names, apart from `Retention`, `Probe` and two waits.
"""

import asyncio
import json
import logging
import os
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, nullcontext
from itertools import count
from unittest.mock import patch

from click.testing import CliRunner

from orbit.mysql.pool import LanePool
from orbit.sandbox import RECEIVER_INIT_PRIVILEGES, RECEIVER_RUN_PRIVILEGES, mysql_server, open_sandbox
from orbit.sandbox.mysql.server import admin_cursor
from orbit.sdk.sync import OrbitClient
from orbit.server.services.retention import Retention
from receiver import App, BindingRefused, Receiver
from receiver.cli import main
from receiver.core.inbox import health
from receiver.core.restore import watch
from receiver.core.setup.probe import Probe
from tests.support.logs import forget_logging
from tests.support.processes.waiting import wait_until

TABLES = (
    "CREATE TABLE results (number SERIAL, name VARCHAR(64) NOT NULL)",
    "CREATE TABLE wallet (credits INT NOT NULL)",
    "INSERT INTO wallet VALUES (0)",
)
"""The wallet is the last table of a dump. While it is empty, a credit is lost without an error."""
PLATFORM = (
    "tasks",
    "events",
    "deliveries",
    "operations",
    "kept_keys",
    "subscriptions",
    "subscription_gaps",
    "queue_removals",
    "removed_deliveries",
)
EARLIER = ("earlier-1", "earlier-2")
"""The keys of results from before the subscription."""
DEADLINE_S = 60
APP = f"{__name__}:app"

failing: set[str] = set()
"""The keys for which the handler fails now."""
_calls = count()


async def on_result(transaction, event):
    await transaction.execute("INSERT INTO results (name) VALUES (:key)", {"key": event.key})
    await transaction.execute("UPDATE wallet SET credits = credits + 1")
    if event.key in failing:
        raise LookupError


app = App()


@app.task("next")
def next_task(payload):
    """No worker runs it, so Orbit keeps each one."""


@app.on("test")
async def chain(transaction, event):
    """Also submit a task without a key. For every other result, its payload is another one in each call."""
    payload = {"of": event.key, "call": next(_calls) if int(event.key[-1]) % 2 else None}
    await transaction.execute(next_task.statement(payload))
    await on_result(transaction, event)


class Database:
    def __init__(self, dsn, stack, tables=None):
        self.dsn, self._connection = dsn, stack.enter_context(ExitStack())
        self.connect()
        columns = self.sql(
            "SELECT TABLE_NAME, GROUP_CONCAT(CONCAT('`', COLUMN_NAME, '`')) FROM information_schema.COLUMNS"
            " WHERE TABLE_SCHEMA = DATABASE() AND GENERATION_EXPRESSION = '' GROUP BY TABLE_NAME"
        )
        self._columns = {table: names for table, names in sorted(columns) if tables is None or table in tables}
        self.definitions = {table: self.sql(f"SHOW CREATE TABLE {table}")[0][1] for table in self._columns}

    def connect(self):
        self._connection.close()
        self._cursor = self._connection.enter_context(admin_cursor(self.dsn))

    def sql(self, text, *values):
        self._cursor.execute(text, values or None)
        return self._cursor.fetchall()

    def dump(self):
        self.sql("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
        self.sql("START TRANSACTION WITH CONSISTENT SNAPSHOT")
        rows = {table: self.sql(f"SELECT {names} FROM {table}") for table, names in self._columns.items()}
        self.sql("COMMIT")
        return rows

    def restore(self, dump):
        self.sql("BEGIN")
        for table, rows in dump.items():
            self.sql(f"DELETE FROM {table}")
            if rows:
                places = ", ".join(["%s"] * len(rows[0]))
                self._cursor.executemany(f"INSERT INTO {table} ({self._columns[table]}) VALUES ({places})", rows)
        self.sql("COMMIT")


class Scene:
    """Each method is one step. No receiver runs between the steps, except within `running`."""

    def __init__(self, box, client, server, stack, tables):
        """`server` gets the receiver's database, in which the statements of `tables` make the user's tables."""
        self._box, self.client, self._server, self._numbers = box, client, server, count(1)
        self._failed_probes = 0
        self.waits_for_loss = False
        """Whether the last receiver has taken no results at its start, because earlier ones are lost."""
        database = server.create_database("shop")
        self._account = server.create_account(database, (*RECEIVER_INIT_PRIVILEGES, *RECEIVER_RUN_PRIVILEGES, "DELETE"))
        self.variables = box.environ(os.environ) | {"RECEIVER_HANDLER": f"{__name__}:on_result", "RECEIVER_NAME": "a"}
        self.variables["ORBIT_RECEIVER_DSN"] = self.variables["ORBIT_RECEIVER_PRUNE_DSN"] = self._account.render()
        self.finish(*EARLIER)
        self.variables["ORBIT_SUBSCRIPTION_ID"] = self.run("init --subscribe").stdout.rpartition("=")[2].strip()
        with admin_cursor(database.admin) as cursor:
            for statement in tables:
                cursor.execute(statement)
        self.orbit = Database(box.server.admin.with_database(box.platform_dsn.database), stack, PLATFORM)
        self.ours = Database(database.admin, stack)
        self._fresh = self.orbit.dump(), self.ours.dump()

    def reset(self, earlier="dismiss"):
        """`earlier` is the command that decides about the results from before the subscription, if any."""
        for database, dump in zip((self.orbit, self.ours), self._fresh, strict=True):
            database.restore(dump)
        self.variables["RECEIVER_NAME"] = "a"
        failing.clear()
        if earlier:
            assert self.run(earlier, "--earlier").exit_code == 0

    def run(self, *words):
        """Run a command of `receiver` in this process. A single word is split."""
        with patch.dict(os.environ, self.variables):
            answer = CliRunner().invoke(main, words[0].split() if len(words) == 1 else words, catch_exceptions=False)
        forget_logging()
        assert "unexpected" not in answer.stderr, answer.stderr
        return answer

    def finish(self, *keys):
        for key in keys:
            task = self.client.submit("test", 1, key=key)
            self.client.cancel_task(task.task_id)
        return keys

    def results(self, number):
        return self.finish(*(f"result-{next(self._numbers)}" for _ in range(number)))

    def consume(self):
        """Run a receiver until each delivery is acknowledged or has failed, unless it `waits_for_loss`.

        Return false if it refuses to start.
        """
        self.end_claims()
        try:
            with self.running():
                if not self.waits_for_loss:
                    self.settle()
                wait_until(lambda: not self.outbox("waiting"), "the relay to send the tasks", deadline_s=DEADLINE_S)
        except BindingRefused:
            return False
        return True

    @contextmanager
    def running(self, beside=nullcontext):
        """Run a receiver in a thread until the context ends, with the async context `beside`. Raises BindingRefused."""
        started, ending, passes = threading.Event(), threading.Event(), Probe.is_outage_over

        async def counted(*arguments):
            passed = await passes(*arguments)
            self._failed_probes += not passed
            return passed

        async def work():
            async with Receiver(variables=self.variables) as receiver, beside():
                self.waits_for_loss = "receiver dismiss" in (await receiver.problems()).get("loss", "")
                started.set()
                await asyncio.to_thread(ending.wait)

        self.end_leases()
        with patch.object(Probe, "is_outage_over", counted), ThreadPoolExecutor(1) as thread:
            receiver = thread.submit(asyncio.run, work())
            receiver.add_done_callback(lambda _: started.set())
            try:
                assert started.wait(DEADLINE_S)
                if not receiver.done():
                    yield
            finally:
                ending.set()
            receiver.result()

    def end_claims(self):
        """Let the next relay send the rows that an earlier one has claimed."""
        self.ours.sql("UPDATE receiver_outbox SET due_at = created_at WHERE state = 'waiting'")

    def end_leases(self):
        self.orbit.sql("UPDATE deliveries SET state = 'PENDING', spent = 0, attempts = 0 WHERE state = 'LEASED'")

    def _settled(self):
        waiting = self.orbit.sql(
            "SELECT JSON_VALUE(event, '$.key'), IF(state = 'LEASED', spent, 0) FROM deliveries JOIN events"
            " USING (event_id) WHERE state IN ('PENDING', 'LEASED')"
        )
        return not any(key not in failing and spent < 2 for key, spent in waiting)

    def settle(self, *, or_refuse=False):
        """Wait until the running receiver has nothing to do, or with `or_refuse` until a new probe of it has failed."""
        enough = self._failed_probes + 2

        def done():
            # A delivery that an outage has interrupted would wait for the end of its lease.
            if self._failed_probes >= enough:
                self.end_leases()
            return self._settled() or (or_refuse and self._failed_probes >= enough)

        wait_until(done, "the receiver to store the results", deadline_s=DEADLINE_S)

    def restart(self, *, empty=False):
        """Kill the receiver's server and start it again. If it comes back `empty`, no receiver sees it otherwise."""
        account, name = f"'{self._account.user}'", self._account.database
        self.ours.sql(f"ALTER USER {account} ACCOUNT LOCK")
        self._server.control.kill()
        self._server.control.start()
        self.ours.connect()
        if empty:
            for statement in ("DROP DATABASE", "CREATE DATABASE", "USE"):
                self.ours.sql(f"{statement} {name}")
        self.ours.sql(f"ALTER USER {account} ACCOUNT UNLOCK")

    def load(self, dump):
        """Load a dump into an empty database, table by table. Yield before the rows of each."""
        for table, rows in dump.items():
            self.ours.sql(self.ours.definitions[table])
            yield table
            self.ours.restore({table: rows})

    def lose_acknowledgements(self, number):
        """Leave what a receiver leaves that is killed between its COMMIT and the acknowledgement."""
        self.orbit.sql(
            "UPDATE deliveries SET state = 'PENDING', acked_at = NULL WHERE state = 'ACKED' AND attempts > 0"
            " ORDER BY acked_at DESC LIMIT %s",
            number,
        )

    def rename(self, name):
        self.variables["RECEIVER_NAME"] = name
        assert self.run("bind").exit_code == 0

    def retention(self):
        """Let Orbit remove all tasks whose results are acknowledged."""

        async def work():
            async with LanePool(self._box.platform_dsn, 1, name="retention") as pool:
                await Retention(pool, DEADLINE_S).run_once()

        self.orbit.sql("UPDATE queues SET retention_days = 0")
        asyncio.run(work())
        self.orbit.sql("UPDATE queues SET retention_days = NULL")

    def prune(self, *options):
        """Prune, two days later."""
        self.orbit.sql("UPDATE deliveries SET created_at = created_at - INTERVAL 2 DAY")
        self.ours.sql("UPDATE receiver_inbox SET accepted_at = accepted_at - INTERVAL 2 DAY")
        self.ours.sql("UPDATE receiver_task_views SET updated_at = updated_at - INTERVAL 2 DAY")
        self.run("prune", "--older-than", "1d", *options)

    def problems(self):
        return json.loads(self.run("status --json").stdout)["problems"]

    def rows(self):
        """The number of the user's rows by key."""
        return Counter(name for (name,) in self.ours.sql("SELECT name FROM results"))

    def outbox(self, state):
        return self.ours.sql("SELECT operation_key, reason FROM receiver_outbox WHERE state = %s", state)

    def chained(self):
        """The number of tasks in Orbit by the key of the result that has submitted them."""
        payloads = self.orbit.sql("SELECT payload FROM tasks WHERE handler = 'next'")
        return Counter(json.loads(payload)["of"] for (payload,) in payloads)

    def changed(self):
        """The payloads in Orbit of the tasks to which, as `status` says, a replay has given other arguments."""
        keys = json.loads(self.run("status --json").stdout).get("outbox_changed_keys", [])
        tasks = self.orbit.sql("SELECT operation_key, payload FROM tasks WHERE handler = 'next'")
        return [json.loads(payload) for key, payload in tasks if key in keys]

    def credits(self):
        return self.ours.sql("SELECT credits FROM wallet")[0][0]


@contextmanager
def scene(*, restarts=False, tables=TABLES):
    """With `restarts`, the receiver's database has a server of its own, at which a receiver looks often."""
    with ExitStack() as stack:
        box = stack.enter_context(open_sandbox(os.environ))
        client = stack.enter_context(OrbitClient.from_environment(box.exports()))
        server = stack.enter_context(mysql_server(own=True)) if restarts else box.server
        for name in ("receiver", "orbit"):
            stack.enter_context(patch.object(logging.getLogger(name), "level", logging.CRITICAL))
        if restarts:
            stack.enter_context(patch.object(watch, "EVERY_S", 0.2))
            stack.enter_context(patch.object(health, "LONGEST_PROBE_S", 0.1))
        yield Scene(box, client, server, stack, tables)

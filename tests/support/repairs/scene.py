"""A receiver with a handler that inserts one row for each result, and all that people and failures do to it.

It uses commands and public names only, apart from `Retention`, so that it also runs against an earlier release.
"""

import asyncio
import json
import logging
import os
from collections import Counter
from contextlib import contextmanager
from itertools import count
from unittest.mock import patch

from click.testing import CliRunner

from orbit.mysql.pool import LanePool
from orbit.sandbox import open_sandbox
from orbit.sandbox.mysql.server import admin_cursor
from orbit.sdk.sync import OrbitClient
from orbit.server.services.retention import Retention
from receiver import BindingRefused, Receiver
from receiver.cli import main
from tests.support.logs import forget_logging

TABLE = "CREATE TABLE results (number SERIAL, name VARCHAR(64) NOT NULL)"
PLATFORM = ("tasks", "events", "deliveries", "operations", "subscriptions", "queue_removals", "removed_deliveries")
EARLIER = ("earlier-1", "earlier-2")
"""The keys of results from before the subscription."""
DEADLINE_S = 60

failing: set[str] = set()
"""The keys for which the handler fails now."""


async def on_result(transaction, event):
    await transaction.execute("INSERT INTO results (name) VALUES (:key)", {"key": event.key})
    if event.key in failing:
        raise LookupError


class Database:
    def __init__(self, cursor, tables=None):
        self._cursor = cursor
        columns = self.sql(
            "SELECT TABLE_NAME, GROUP_CONCAT(CONCAT('`', COLUMN_NAME, '`')) FROM information_schema.COLUMNS"
            " WHERE TABLE_SCHEMA = DATABASE() AND GENERATION_EXPRESSION = '' GROUP BY TABLE_NAME"
        )
        self._columns = {table: names for table, names in columns if tables is None or table in tables}

    def sql(self, text, *values):
        self._cursor.execute(text, values or None)
        return self._cursor.fetchall()

    def dump(self):
        return {table: self.sql(f"SELECT {names} FROM {table}") for table, names in self._columns.items()}

    def restore(self, dump):
        self.sql("BEGIN")
        for table, rows in dump.items():
            self.sql(f"DELETE FROM {table}")
            if rows:
                places = ", ".join(["%s"] * len(rows[0]))
                self._cursor.executemany(f"INSERT INTO {table} ({self._columns[table]}) VALUES ({places})", rows)
        self.sql("COMMIT")


class Scene:
    """Each method is one step. No receiver runs between the steps."""

    def __init__(self, box, client, platform_cursor, receiver_cursor):
        self._box, self.client, self._numbers = box, client, count(1)
        self.variables = box.environ(os.environ) | {"RECEIVER_HANDLER": f"{__name__}:on_result", "RECEIVER_NAME": "a"}
        self.variables["ORBIT_RECEIVER_PRUNE_DSN"] = box.receiver_dsn.render()
        self.finish(*EARLIER)
        self.variables["ORBIT_SUBSCRIPTION_ID"] = self.run("init --subscribe").stdout.rpartition("=")[2].strip()
        receiver_cursor.execute(TABLE)
        self.orbit, self.ours = Database(platform_cursor, PLATFORM), Database(receiver_cursor)
        self._fresh = self.orbit.dump(), self.ours.dump()

    def reset(self):
        for database, dump in zip((self.orbit, self.ours), self._fresh, strict=True):
            database.restore(dump)
        self.variables["RECEIVER_NAME"] = "a"
        failing.clear()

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
        """Run a receiver until each delivery is acknowledged or has failed. Return false if it refuses to start."""
        waiting = (
            "SELECT JSON_VALUE(event, '$.key'), IF(state = 'LEASED', spent, 0) FROM deliveries JOIN events"
            " USING (event_id) WHERE state IN ('PENDING', 'LEASED')"
        )

        async def work():
            async with asyncio.timeout(DEADLINE_S), Receiver(variables=self.variables):
                while any(key not in failing and spent < 2 for key, spent in self.orbit.sql(waiting)):
                    await asyncio.sleep(0.01)

        self.orbit.sql("UPDATE deliveries SET state = 'PENDING', spent = 0, attempts = 0 WHERE state = 'LEASED'")
        try:
            asyncio.run(work())
        except BindingRefused:
            return False
        return True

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


@contextmanager
def scene():
    quiet = [logging.getLogger(name) for name in ("receiver", "orbit")]
    with (
        open_sandbox(os.environ) as box,
        OrbitClient.from_environment(box.exports()) as client,
        admin_cursor(box.server.admin.with_database(box.platform_dsn.database)) as platform_cursor,
        admin_cursor(box.server.admin.with_database(box.receiver_dsn.database)) as receiver_cursor,
        patch.object(quiet[0], "level", logging.CRITICAL),
        patch.object(quiet[1], "level", logging.CRITICAL),
    ):
        yield Scene(box, client, platform_cursor, receiver_cursor)

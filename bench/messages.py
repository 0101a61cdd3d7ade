"""A Django project that uses `first_time` and nothing else of the receiver, and measurements of its messages."""

from __future__ import annotations

import os
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING, Final

from bench.harness.agent import AgentFailed
from bench.harness.meters import server_status, statements, table_bytes
from bench.harness.peer import wait_until
from bench.harness.rounds import Sample
from bench.harness.system import System
from bench.inbox import receiver_account
from bench.peers.celery_process import running_celery
from orbit.sandbox.mysql.server import admin_cursor

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from bench.harness.agent import Agent
    from orbit.sandbox import MySQLServer

SOURCE: Final = "payments"
CHUNK: Final = 250_000
TASK_S: Final = 120.0
"""The deadline for the tasks of one round."""

# The first four bytes of each UUID rise evenly, so MySQL only appends, and new random keys land on every page.
_FILL: Final = """
    INSERT INTO receiver_messages (source, message_key, received_at)
    WITH RECURSIVE numbers (n) AS (SELECT %(first)s UNION ALL SELECT n + 1 FROM numbers WHERE n < %(last)s)
    SELECT %(source)s, BIN_TO_UUID(CONCAT(UNHEX(LPAD(HEX((n << 32) DIV %(keys)s), 8, '0')), RANDOM_BYTES(12))),
        UTC_TIMESTAMP(6) - INTERVAL 1 DAY
    FROM numbers
"""


class Project(System):
    """The project with a new database. Each measurement fails unless each of its messages has written its row."""

    def __init__(self, server: MySQLServer, folder: Path) -> None:
        self._dsn = receiver_account(server)
        self._admin = server.admin.with_database(self._dsn.database)
        variables = {
            "ORBIT_RECEIVER_DSN": self._dsn.render(),
            "DJANGO_SETTINGS_MODULE": "bench.agents.first_time_settings",
            "BENCH_SOURCE": SOURCE,
        }
        super().__init__(os.environ | variables, folder, {"mysqld": server.pid})
        self._credits = 0
        with admin_cursor(self._admin) as cursor:
            cursor.execute("CREATE TABLE credits (id INT AUTO_INCREMENT PRIMARY KEY, wallet_id INT NOT NULL)")

    def fill(self, keys: int) -> int:
        """Store so many keys. Return the bytes of the table with its index."""
        with admin_cursor(self._admin) as cursor:
            cursor.execute("SET SESSION wait_timeout = 3600")  # it is idle during the fill
            # The redo log only matters after a crash. It is on again for the measurements.
            cursor.execute("ALTER INSTANCE DISABLE INNODB REDO_LOG")
            with ThreadPoolExecutor(2) as threads:
                list(threads.map(partial(self._fill_chunk, keys), range(0, keys, CHUNK)))
            self._flush_pages()
            cursor.execute("ALTER INSTANCE ENABLE INNODB REDO_LOG")
        return table_bytes(self._admin, self._dsn.database)["receiver_messages"]

    def _fill_chunk(self, keys: int, first: int) -> None:
        with admin_cursor(self._admin) as cursor:
            cursor.execute(f"SET SESSION sql_log_bin = 0, cte_max_recursion_depth = {CHUNK}")
            last = min(first + CHUNK, keys) - 1
            cursor.execute(_FILL, {"first": first, "last": last, "source": SOURCE, "keys": keys})

    @contextmanager
    def celery_on(self, redis: System) -> Iterator[Agent]:
        """Run `celery worker` until the context ends. Yields the agent that sends its tasks."""
        self.environ = redis.environ | self.environ
        with (
            self.counting("redis", redis.processes["redis"] or 0),
            running_celery(self, "bench.agents.first_time:app"),
            self.agent("first_time") as sender,
        ):
            yield sender

    def messages(self, agent: Agent, way: str, count: int) -> Sample:
        """Measure messages on one connection."""
        sent, cpu = self._statements(), self.cpu()
        seconds = agent.call("handle", way=way, messages=count)["seconds"]
        cpu_ms, used = self.cpu_ms(cpu, count), self._statements() - sent
        self._check_credits(count)
        return Sample({"messages/s": count / seconds, "statements": used.total() / count}, cpu_ms)

    def messages_with_pages(self, agent: Agent, count: int) -> Sample:
        """Measure `first_time`. Its pages are flushed at the end, so that the other side does not pay for them."""
        before, cpu = server_status(self._admin), self.cpu()
        seconds = agent.call("handle", way="first_time", messages=count)["seconds"]
        self._flush_pages()
        cpu_ms, used = self.cpu_ms(cpu, count), server_status(self._admin) - before
        self._check_credits(count)
        facts = {f"pages {verb}": used[f"Innodb_pages_{verb}"] / count for verb in ("read", "written")}
        return Sample({"messages/s": count / seconds, "MySQL's CPU ms": cpu_ms["mysqld"]}, cpu_ms, facts)

    def tasks(self, sender: Agent, way: str, count: int) -> Sample:
        """Measure tasks under `celery worker`."""
        with admin_cursor(self._admin) as cursor:

            def have_run() -> bool:
                cursor.execute("SELECT IFNULL(MAX(id), 0) FROM credits")  # a count would cost MySQL measurable time
                return bool(cursor.fetchall()[0][0] >= self._credits + count)

            sent, cpu = self._statements(), self.cpu()
            sender.call("send", way=way, tasks=count)
            wait_until(have_run, f"{count} tasks run", TASK_S, poll_s=0.1)
            cpu_ms, used = self.cpu_ms(cpu, count), self._statements() - sent
        self._check_credits(count)
        values = {"CPU ms": cpu_ms["celery"] + cpu_ms["redis"] + cpu_ms["mysqld"]}
        return Sample(values, cpu_ms, {"statements": used.total() / count})

    def _statements(self) -> Counter[str]:
        return statements(self._admin, self._dsn.user)

    def _flush_pages(self) -> None:
        """Let MySQL write all changed pages now, and wait for that."""

        def is_clean() -> bool:
            return not server_status(self._admin)["Innodb_buffer_pool_pages_dirty"]

        with admin_cursor(self._admin) as cursor:
            # Only for this wait: during a round, it would make MySQL write the same pages again and again.
            cursor.execute("SET GLOBAL innodb_max_dirty_pages_pct_lwm = 0, GLOBAL innodb_max_dirty_pages_pct = 0")
            wait_until(is_clean, "all changed pages written", poll_s=0.25)
            cursor.execute(
                "SET GLOBAL innodb_max_dirty_pages_pct = DEFAULT, GLOBAL innodb_max_dirty_pages_pct_lwm = DEFAULT"
            )

    def _check_credits(self, new: int) -> None:
        with admin_cursor(self._admin) as cursor:
            # A locking read, which waits for a task that has not committed yet.
            cursor.execute("SELECT COUNT(*) FROM credits WHERE id > %s FOR SHARE", (self._credits,))
            ((found,),) = cursor.fetchall()
        if found != new:
            raise AgentFailed(f"{new} new messages have written {found} rows")
        self._credits += new

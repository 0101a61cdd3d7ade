"""A complete Orbit: MySQL, a node, a worker, a producer and a receiver, all in separate processes."""

from __future__ import annotations

import asyncio
import os
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, TypeVar

from bench.harness.meters import statements
from bench.harness.system import System
from orbit.protocol.json.values import new_id
from orbit.sandbox.mysql.cache import Cache, cache_root
from orbit.sandbox.mysql.server import admin_cursor
from orbit.sandbox.stack import Sandbox, open_sandbox
from orbit.sdk import CreateSubscription, EventType, OrbitClient
from receiver.core.setup.install import init

if TYPE_CHECKING:
    from collections import Counter
    from collections.abc import Awaitable, Callable, Iterator
    from pathlib import Path

    from bench.harness.rounds import Run
    from orbit.mysql.dsn import DSN

T = TypeVar("T")


@contextmanager
def run_folder() -> Iterator[Path]:
    """A temporary folder for logs and data of this run, on the same disk as the databases."""
    folder = Cache(cache_root(os.environ)).new_run()
    try:
        yield folder.path
    finally:
        folder.remove()


class Orbit(System):
    """A running platform and the processes that use it."""

    def __init__(self, sandbox: Sandbox, folder: Path) -> None:
        others = {name: value for name, value in os.environ.items() if not name.startswith("ORBIT_")}
        super().__init__(others | sandbox.exports(), folder, {"node": sandbox.node.pid, "mysqld": sandbox.server.pid})
        self.sandbox = sandbox

    def call(self, what: Callable[[OrbitClient], Awaitable[T]]) -> T:
        """Make one call of the SDK in this process."""

        async def work() -> T:
            async with OrbitClient.from_environment(self.sandbox.exports()) as client:
                return await what(client)

        return asyncio.run(work())

    def subscribe(self) -> str:
        """Create a subscription to successes and cancellations that belongs to no receiver. Return its id."""

        async def create(client: OrbitClient) -> str:
            request = CreateSubscription(
                queue_id=client.credentials.queue_id, event_types=[EventType.SUCCEEDED, EventType.CANCELLED]
            )
            return (await client.create_subscription(new_id(), request)).subscription_id

        return self.call(create)

    def statements(self, account: DSN) -> Counter[str]:
        """The number of statements of an account so far."""
        return statements(self.sandbox.server.admin, account.user)

    def sql(self, text: str, *values: Any) -> list[tuple[Any, ...]]:
        """Run a query on the platform's database as the administrator. Return its rows."""
        with admin_cursor(self.sandbox.server.admin.with_database(self.sandbox.platform_dsn.database)) as cursor:
            cursor.execute(text, values or None)
            return list(cursor.fetchall())


@contextmanager
def running_orbit(run: Run) -> Iterator[Orbit]:
    """Start a platform for this run. It ends with the context."""
    with run_folder() as folder, open_sandbox() as sandbox:
        run.uses("MySQL", mysql_settings(sandbox.server.admin))
        asyncio.run(init(sandbox.receiver_dsn))
        yield Orbit(sandbox, folder)


def mysql_settings(admin: DSN) -> str:
    """The server's version, and its settings that make commits durable."""
    with admin_cursor(admin) as cursor:
        cursor.execute(
            "SELECT CONCAT(@@version, ', innodb_flush_log_at_trx_commit=', @@innodb_flush_log_at_trx_commit,"
            " ', sync_binlog=', @@sync_binlog, ', log_bin=', @@log_bin, ', gtid_mode=', @@gtid_mode,"
            " ', innodb_buffer_pool_size=', @@innodb_buffer_pool_size DIV 1048576, 'M')"
        )
        row = cursor.fetchone()
    return str(row[0]) if row else ""

"""Start a complete Orbit: MySQL, the schema and credentials, and one node."""

from __future__ import annotations

import os
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final

from orbit.mysql.dsn import DSN
from orbit.sandbox.data import Data
from orbit.sandbox.errors import SandboxError
from orbit.sandbox.mysql.cache import Cache, cache_root
from orbit.sandbox.mysql.obtain import mysql_server
from orbit.sandbox.mysql.ports import free_port
from orbit.sandbox.mysql.server import (
    PLATFORM_PRIVILEGES,
    RECEIVER_INIT_PRIVILEGES,
    RECEIVER_PRUNE_PRIVILEGES,
    RECEIVER_RUN_PRIVILEGES,
    MySQLServer,
)
from orbit.sandbox.node import Node, administer

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping

NAME: Final = "sandbox"
"""The name of the application, the namespace, the environment and the queue."""

ACCESS: Final = ("--worker-access", "--event-access", "--queue-access", "--task-access", "--schedule-access")
"""The sandbox has one credential, with all permissions."""

_REPLACEMENTS: Final = frozenset(
    {
        "ORBIT_TOKEN",
        "ORBIT_TOKEN_FILE",
        "ORBIT_QUEUE_ID",
        "ORBIT_SUBSCRIPTION_ID",
        "ORBIT_RECEIVER_DSN_FILE",
        "ORBIT_RECEIVER_PRUNE_DSN_FILE",
        "ORBIT_MYSQL_DSN_FILE",
    }
)


@dataclass(frozen=True, slots=True)
class Sandbox:
    """A running sandbox, with its accounts and credentials."""

    server: MySQLServer
    node: Node
    platform_dsn: DSN
    receiver_dsn: DSN
    prune_dsn: DSN
    credentials_file: Path

    def exports(self) -> dict[str, str]:
        """The variables that programs and commands need. The DSNs contain the passwords of the sandbox's accounts."""
        return {
            "ORBIT_URL": self.node.url,
            "ORBIT_CREDENTIALS_FILE": str(self.credentials_file),
            "ORBIT_RECEIVER_DSN": self.receiver_dsn.render(),
            "ORBIT_MYSQL_DSN": self.platform_dsn.render(),
            "ORBIT_RECEIVER_PRUNE_DSN": self.prune_dsn.render(),
        }

    def environ(self, environ: Mapping[str, str]) -> dict[str, str]:
        """Return the environment of a command: this one with `exports`, and without variables that replace them."""
        return without_replacements(environ) | self.exports()

    def pids(self) -> set[int]:
        """The process ids of the sandbox itself."""
        return {pid for pid in (self.node.pid, self.server.pid) if pid is not None}


def without_replacements(environ: Mapping[str, str]) -> dict[str, str]:
    """Return the environment without variables that would be used instead of the sandbox's, such as ORBIT_TOKEN."""
    return {name: value for name, value in environ.items() if name not in _REPLACEMENTS}


@contextmanager
def open_sandbox(
    environ: Mapping[str, str] = os.environ,
    *,
    on_progress: Callable[[str], None] = lambda _: None,
    log_to_stderr: bool = False,
    data: Data | None = None,
) -> Iterator[Sandbox]:
    """Start two databases with their accounts, and an Orbit node. The end of the context removes everything.

    With `data`, which is for `orbit dev --data`, the databases, accounts, credentials and ports stay for later starts.
    Synchronous. Raises SandboxError if something does not start.
    """
    with ExitStack() as stack:
        # This folder is created first and removed last, because everything else needs it.
        run = Cache(cache_root(environ)).new_run()
        stack.callback(run.remove)
        port = 0 if data is None else data.port("orbit_port", free_port())
        server = stack.enter_context(mysql_server(environ, on_progress=on_progress, data=data))
        state = data or Data(run.path)
        if "platform" not in state.kept:
            state.keep(**_create_databases(server))
        if data is not None:
            server.keep_databases()
        platform_dsn, receiver_dsn, prune_dsn = (
            DSN.parse(state.kept[account]) for account in ("platform", "receiver", "prune")
        )
        if platform_dsn.hosts != server.admin.hosts:
            raise SandboxError(f"the databases of {state.path} are on another server: {platform_dsn}")

        platform_environ = {**without_replacements(environ), "ORBIT_MYSQL_DSN": platform_dsn.render()}
        credentials_file = state.path / "credentials.json"
        names = [f"--{name}={NAME}" for name in ("application", "namespace", "environment", "queue")]
        administer(["migrate"], platform_environ)
        if "credentials" not in state.kept or not credentials_file.exists():
            credentials_file.unlink(missing_ok=True)  # an interrupted start can leave it without a token
            administer(["bootstrap", *names, *ACCESS, f"--output={credentials_file}"], platform_environ)
            state.keep(credentials=credentials_file.name)
        node = Node(platform_environ, run.path, log_to_stderr=log_to_stderr, port=port)
        stack.callback(node.stop)
        on_progress(f"Orbit at {node.url}")
        yield Sandbox(server, node, platform_dsn, receiver_dsn, prune_dsn, credentials_file)


def _create_databases(server: MySQLServer) -> dict[str, str]:
    """Create both databases, and return the DSNs of their three accounts."""
    platform, receiver = server.create_database("platform"), server.create_database("receiver")
    # For an application, its migrations, and loading its dump.
    own_tables = ("DELETE", "ALTER", "INDEX", "DROP", "REFERENCES", "LOCK TABLES", "TRIGGER")
    privileges = (*RECEIVER_INIT_PRIVILEGES, *RECEIVER_RUN_PRIVILEGES, *own_tables)
    return {
        "platform": server.create_account(platform, PLATFORM_PRIVILEGES).render(),
        "receiver": server.create_account(receiver, privileges, for_tests=True).render(),
        "prune": server.create_account(receiver, RECEIVER_PRUNE_PRIVILEGES).render(),
    }

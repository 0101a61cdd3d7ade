"""What a process and its embedded node say to each other: one request and one answer, each a line of JSON.

A deploy can replace the files under a running worker, which then starts a newer node. So members can be added to these
messages, but never changed or removed.
"""

from __future__ import annotations

from typing import Final, TypeAlias

from msgspec import Struct

MODULE: Final = "orbit.server.run.embedded"
"""The child's program. Its argument is the descriptor of a socket for these messages. It ends when that is closed."""

RESTORED: Final = 3
"""The exit code of a node whose database has gone back. What its parent remembers is void too."""

FENCE_TABLE: Final = "0_orbit_fence"
"""The first table that a dump brings back. So its name shows an embedded Orbit before any row can."""
TELLTALE_TABLES: Final = frozenset({FENCE_TABLE, "orbit_alembic_version", "zzz_orbit_fence"})
"""No application has a table with one of these names, but it can have its own `orbit_tasks`."""
TABLES: Final = TELLTALE_TABLES | {
    "orbit_applications",
    "orbit_attempts",
    "orbit_audit",
    "orbit_concurrency_permits",
    "orbit_credentials",
    "orbit_deliveries",
    "orbit_events",
    "orbit_evidence",
    "orbit_kept_keys",
    "orbit_namespaces",
    "orbit_operations",
    "orbit_queue_removals",
    "orbit_queue_starts",
    "orbit_queues",
    "orbit_removed_deliveries",
    "orbit_schedules",
    "orbit_subscription_gaps",
    "orbit_subscriptions",
    "orbit_sum_watermarks",
    "orbit_task_sums",
    "orbit_tasks",
    "orbit_worker_instances",
    "orbit_worker_receipts",
}
"""All tables of an embedded Orbit, for a process that must not import the server."""

CONNECTIONS: Final = 7
"""A node needs no more connections to MySQL: three to write, three to read, and one to look for news."""

PAGE_PATH: Final = "/page/"
METRICS_PATH: Final = "/metrics"
"""Where the node answers its parent with its web pages and its metrics. Both need the parent's token."""


class _Request(Struct, frozen=True, kw_only=True, tag=True):
    dsn_variable: str
    """The name of the environment variable that has the DSN."""
    log_level: str
    logins: int | None = None
    """The descriptor of a second socket, if the password can only be had from the parent. Before each connection to
    MySQL, the child sends one byte there, and gets a line with a `CurrentDSN`."""


class Migrate(_Request, frozen=True, kw_only=True):
    """Create or upgrade the tables, and the one queue. With `check`, only fail if there is something to do."""

    check: bool = False


class Serve(_Request, frozen=True, kw_only=True):
    """Run a node on the listening socket with this descriptor. Only with `background`, it also acts by itself."""

    listener: int
    token: str
    background: bool
    program: str | None = None
    """What the reader of the node's advice must type instead of `receiver`."""
    connections: int = CONNECTIONS
    """The most connections that the node may have to MySQL."""

    def __repr__(self) -> str:
        return "Serve(…)"


class Done(Struct, frozen=True, tag=True):
    """The tables are ready, or the node accepts connections."""

    queue_id: str


class Failed(Struct, frozen=True, tag=True):
    """The reason has no secret. `wrong_setting` says that another try will fail too."""

    reason: str
    wrong_setting: bool = False


class CurrentDSN(Struct, frozen=True):
    """The DSN with the user and the password that are valid now."""

    text: str

    def __repr__(self) -> str:
        return "CurrentDSN(…)"


Request: TypeAlias = Migrate | Serve
Answer: TypeAlias = Done | Failed

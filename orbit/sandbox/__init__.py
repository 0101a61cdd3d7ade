"""A temporary, real MySQL and Orbit for demos, tests and benchmarks.

`mysql_server()` gets a MySQL server in the first way that works, and reports which one. `open_sandbox()` also
starts Orbit, with its schema and credentials. This package needs the `sandbox` extra.

Tests, demos and benchmarks import it. The receiver, the SDK and the server must not.

stack                starts a complete Orbit
mysql/               gets a MySQL server
node                 prepares Orbit's database, and runs a node
processes/           child processes that end with their parent
cli                  the command `orbit-sandbox`
supervise            runs a user's command in a sandbox
sql                  runs a user's SQL in the receiver's database
dev                  the command `orbit dev`
app, sample_worker   what it runs: the user's app, or sample handlers
data                 what `orbit dev --data` keeps between starts
pytest_plugin        fixtures with a real Orbit
errors               the exceptions
"""

from __future__ import annotations

from orbit.sandbox.errors import NoMySQL, SandboxError
from orbit.sandbox.mysql.obtain import mysql_server
from orbit.sandbox.mysql.server import (
    PLATFORM_PRIVILEGES,
    RECEIVER_INIT_PRIVILEGES,
    RECEIVER_RUN_PRIVILEGES,
    Database,
    MySQLServer,
)
from orbit.sandbox.stack import Sandbox, open_sandbox

__all__ = [
    "PLATFORM_PRIVILEGES",
    "RECEIVER_INIT_PRIVILEGES",
    "RECEIVER_RUN_PRIVILEGES",
    "Database",
    "MySQLServer",
    "NoMySQL",
    "Sandbox",
    "SandboxError",
    "mysql_server",
    "open_sandbox",
]

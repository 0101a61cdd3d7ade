"""A temporary, real MySQL and Orbit for demos, tests and benchmarks.

`mysql_server()` gets a MySQL server in the first way that works, and reports which one. `open_sandbox()` also
starts a platform with its schema and credentials. This package needs the `sandbox` extra.

Tests, demos and benchmarks import it. The receiver, the SDK and the server must not.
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

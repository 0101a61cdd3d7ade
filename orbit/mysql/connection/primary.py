"""The rule by which each connection follows a switchover: a server that takes no writes is not the primary.

An old primary can stay up, read-only, without replicating. A write then fails, and so leads to a new connection. But a
read succeeds, with rows that get ever older. So a connection that reads must ask whether its server still takes writes.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final
from weakref import WeakKeyDictionary

from orbit.mysql.connection.session import READ_VERSION, SERVER_ID, is_oceanbase

if TYPE_CHECKING:
    from orbit.mysql.connection.driver import Connection

_versions: Final[WeakKeyDictionary[Any, str]] = WeakKeyDictionary()


async def primary_behind(connection: Connection) -> str | None:
    """Return the id of a lane's server, or None if it is read-only. A cancellation closes the connection."""
    result = await connection.send(_query(connection.server_version).encode())
    return next((str(server) for is_read_only, server in result.rows or () if not is_read_only), None)


def is_on_primary(connection: Any) -> bool:
    """Return whether the server of a blocking connection takes writes. Raises the errors of its driver, or Django's."""
    query = _query(_version_of(connection))
    with connection.cursor() as cursor:
        cursor.execute(query)
        is_read_only, _ = cursor.fetchone()
    return not is_read_only


def read_only_condition(connection: Any) -> str:
    """Return SQL that is true if the server of a blocking connection takes no writes. Raises like `is_on_primary`."""
    return _condition(_version_of(connection))


def _version_of(connection: Any) -> str:
    if connection not in _versions:
        with connection.cursor() as cursor:
            cursor.execute(READ_VERSION)
            (_versions[connection],) = cursor.fetchone()
    return _versions[connection]


def _query(version: str) -> str:
    return f"SELECT {_condition(version)}, {SERVER_ID}"


def _condition(version: str) -> str:
    """Aurora's readers only set innodb_read_only."""
    names = ("read_only",) if is_oceanbase(version) else ("read_only", "super_read_only", "innodb_read_only")
    return " OR ".join(f"@@GLOBAL.{name}" for name in names)

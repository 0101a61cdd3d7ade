"""Tell whether a connection of SQLAlchemy is in autocommit mode, in which it commits each statement by itself.

On such a connection, our rows cannot commit or roll back together with the application's.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from sqlalchemy import Connection


def has_autocommit(connection: Connection) -> bool:
    """Ask the MySQL driver, because SQLAlchemy does not notice an autocommit that is set through `connect_args`."""
    driver: Any = connection.connection.driver_connection
    return bool(driver.get_autocommit() if hasattr(driver, "get_autocommit") else getattr(driver, "autocommit", False))

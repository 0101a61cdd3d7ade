"""Whether a connection of SQLAlchemy commits each statement by itself."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from sqlalchemy import Connection


def has_autocommit(connection: Connection) -> bool:
    """Ask the driver, because SQLAlchemy does not know of `connect_args`."""
    driver: Any = connection.connection.driver_connection
    return bool(driver.get_autocommit() if hasattr(driver, "get_autocommit") else getattr(driver, "autocommit", False))

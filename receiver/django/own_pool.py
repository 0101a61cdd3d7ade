"""Choose the pool for reads and writes outside of the application's transactions. This works without Django.

Each kind of pool is imported only when used: a sender with Django should not load SQLAlchemy, and others lack Django.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from receiver.django.installed import is_django_app_configured

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from receiver.outbox.connections import OwnConnections


def get_pool(read_variables: Callable[[], Mapping[str, str]]) -> OwnConnections:
    """Return a pool with Django's settings, or else with the DSN in the variables. Raises SettingsError."""
    if is_django_app_configured():
        from receiver.django.sending import DjangoConnections

        return DjangoConnections()
    from receiver.outbox.dsn_connections import DSNConnections

    return DSNConnections(read_variables())

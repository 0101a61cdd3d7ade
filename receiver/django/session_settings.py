"""Find the project's connection to the receiver's database, and read the session variables that a handler gets too.

With our app, the project has named that connection. Without it, the servers are asked, because one server can have
several addresses, and two servers can each have a database of the same name.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final

from django.db import connections
from django.db.utils import load_backend

from orbit.mysql.connection.blocking import connect_with_defaults
from orbit.mysql.connection.session import SERVER_ID
from orbit.mysql.dsn import DSN, InvalidDSN
from orbit.mysql.sampling.sample import read_sample, sample_options
from orbit.runtime.logs import get_logger
from orbit.runtime.settings import SettingsError
from orbit.sdk.usercode.exceptions import class_name
from receiver.django.config import build_dsn, get_database_name, get_session_options, has_option_file
from receiver.django.installed import database_alias, is_django_app_ready

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit.mysql.connection.application import Sample

_IDENTITY: Final = f"SELECT CONCAT({SERVER_ID}, '/', DATABASE())"

_unused_by_django: Final[set[DSN]] = set()

_log: Final = get_logger(__name__)


def possible_aliases(dsn: DSN) -> list[str]:
    """Return the entries of DATABASES that may lead to the DSN's database, unless a sample has found none. No I/O."""
    return [] if dsn in _unused_by_django else _candidates(dsn)


def find_alias(dsn: DSN) -> str | None:
    """Return the entry of DATABASES that leads to the DSN's database, if any. This blocks."""
    return next((alias for alias in _candidates(dsn) if _leads_to(connections[alias], dsn)), None)


def _candidates(dsn: DSN) -> list[str]:
    """The entry that the project has named, or "default", comes first."""
    aliases = [alias for alias, database in connections.settings.items() if _may_be_same_database(database, dsn)]
    named = [alias for alias in aliases if alias == database_alias()]
    return named if is_django_app_ready() else list(dict.fromkeys([*named, *aliases]))


def sample_project(dsn: DSN) -> Sample | None:
    """Return the sample of the connection that a handler's transaction replaces, or None if there is none.

    Call it in a thread of its own, because it closes the thread's connections.
    """
    try:
        for alias in _candidates(dsn):
            if is_django_app_ready():
                return _sample_connection(connections[alias], dsn)._replace(source=alias)
            if _leads_to(connections[alias], dsn):
                # Without our app, the DSN is where the user has said which settings a handler is to have.
                sample = sample_options(dsn) if dsn.session else _sample_connection(connections[alias], dsn)
                return sample._replace(source=alias)
    finally:
        connections.close_all()
    _unused_by_django.add(dsn)
    return None


def _may_be_same_database(database: Mapping[str, Any], dsn: DSN) -> bool:
    """Whether an entry of DATABASES is MySQL, and has the DSN's database or leaves its name to an option file."""
    try:
        name = get_database_name(database)
        if name != dsn.database and (name or is_django_app_ready() or not has_option_file(database)):
            return False
        return bool(load_backend(database["ENGINE"]).DatabaseWrapper.vendor == "mysql")
    except Exception:  # noqa: BLE001 - an entry that Django cannot use writes nothing, and must not prevent a start
        return False


def _leads_to(connection: Any, dsn: DSN) -> bool:
    """Whether Django's connection has the DSN's address, or else reaches its server and database."""
    django_dsn = _dsn_of(connection.settings_dict)
    if django_dsn is not None and django_dsn.hosts == dsn.hosts:
        return True
    try:
        connection.ensure_connection()
        identity = _identity_of(connection.connection)
    except Exception:  # noqa: BLE001 - a handler need not use it. If it does after all, its writes are watched
        return False
    with connect_with_defaults(dsn) as ours:
        return _identity_of(ours) == identity


def _identity_of(connection: Any) -> str:
    with connection.cursor() as cursor:
        cursor.execute(_IDENTITY)
        ((identity,),) = cursor.fetchall()
    return identity.decode() if isinstance(identity, bytes) else str(identity)


def _sample_connection(connection: Any, dsn: DSN) -> Sample:
    """Connect as a request does, so that OPTIONS, the backend and `connection_created` all take effect."""
    database = connection.settings_dict
    try:
        connection.ensure_connection()
        # The driver's cursor, so that the project's logs and counts of queries do not have ours.
        with connection.connection.cursor() as cursor:
            return read_sample(cursor)._replace(given=frozenset({"sql_mode", "time_zone"}))
    except Exception as error:
        if _has_same_login(database, dsn):
            raise
        # A receiver with a DSN of its own may run where Django's host or password is not available.
        _log.warning(
            "Django cannot connect",
            error=class_name(error),
            effect="a handler has the session settings of OPTIONS, but none from a signal, a backend or an option file",
        )
    sample = sample_options(replace(dsn, session=get_session_options(database)))
    return sample._replace(given=sample.given | {"time_zone"})


def _has_same_login(database: Mapping[str, Any], dsn: DSN) -> bool:
    django_dsn = _dsn_of(database)
    return django_dsn is not None and replace(django_dsn, time_zone=dsn.time_zone, session=dsn.session) == dsn


def _dsn_of(database: Mapping[str, Any]) -> DSN | None:
    try:
        return DSN.parse(build_dsn(database))
    except (SettingsError, InvalidDSN):
        return None

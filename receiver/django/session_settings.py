"""Ask a real connection of the project for its session variables, which a handler's statements then get too."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final

from django.db import connections

from orbit.mysql.dsn import DSN, InvalidDSN
from orbit.mysql.sampling.sample import read_sample, sample_options
from orbit.runtime.logs import get_logger
from orbit.runtime.settings import SettingsError
from orbit.sdk.usercode.exceptions import class_name
from receiver.django.config import build_dsn, get_database_name, get_session_options
from receiver.django.installed import database_alias

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit.mysql.connection.application import Sample

_log: Final = get_logger(__name__)


def sample_project(dsn: DSN) -> Sample | None:
    """Connect as a request does, so that OPTIONS, the backend and `connection_created` all take effect.

    Call it in a thread of its own, because it closes the thread's connections.
    """
    if database_alias() not in connections.settings:
        return None
    connection = connections[database_alias()]
    database = connection.settings_dict
    if connection.vendor != "mysql" or get_database_name(database) != dsn.database:
        return None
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
    finally:
        connections.close_all()
    sample = sample_options(replace(dsn, session=get_session_options(database)))
    return sample._replace(given=sample.given | {"time_zone"})


def _has_same_login(database: Mapping[str, Any], dsn: DSN) -> bool:
    try:
        django_dsn = DSN.parse(build_dsn(database))
    except (SettingsError, InvalidDSN):
        return False
    return replace(django_dsn, time_zone=dsn.time_zone, session=dsn.session) == dsn

"""Detect whether a project uses Orbit at all, from its settings and its database.

A project can use only `first_time`, which needs no Orbit. `receiver doctor` asks here first, so that it does not report
Orbit's settings as missing in such a project.
"""

from __future__ import annotations

from typing import Final

from orbit.mysql.lane import Lane
from orbit.runtime.logs import importing_application
from orbit.runtime.process import loop
from orbit.runtime.settings import unless_blank
from orbit.runtime.variables import VARIABLES
from orbit.sdk import InvalidConfiguration
from receiver.core.config.retention import MESSAGES_VARIABLE
from receiver.core.records.access import RowReader
from receiver.core.records.catalog import read_readable_tables
from receiver.core.records.privileges import select_any
from receiver.core.records.schema import receiver_inbox, receiver_outbox, receiver_state
from receiver.core.records.state import CALL_TIMEOUT_S
from receiver.core.settings import DSN_VARIABLE, PRUNE_DSN_VARIABLE, load_dsn
from receiver.core.setup.spelling import similar_setting
from receiver.django.installed import ALIAS_SETTING, RECEIVER_APP, django_settings, is_django_app_ready
from receiver.embedded.install import has_embedded_tables

_NEUTRAL_SETTINGS: Final = (
    *(DSN_VARIABLE, PRUNE_DSN_VARIABLE, ALIAS_SETTING, MESSAGES_VARIABLE),
    *("ORBIT_MYSQL_WAIVE", "ORBIT_LOG_TRACEBACKS"),
    *("ORBIT_SANDBOX_CACHE", "ORBIT_SANDBOX_MYSQL_DSN", "ORBIT_SANDBOX_MYSQL_VERSION"),
)
"""The settings that a project may also have without an Orbit. Any other of our settings implies one."""


def settings_have_orbit() -> bool:
    """Return whether any setting, even a misspelt one, is for tasks or their results. This imports Django's tasks."""
    names = [name for name in VARIABLES if unless_blank(VARIABLES, name)]
    if is_django_app_ready():
        names += [name for name in dir(django_settings()) if name.isupper()]
    for name in names:
        setting = similar_setting(name)
        if setting and setting.removesuffix("_FILE") not in _NEUTRAL_SETTINGS:
            return True
    return is_django_app_ready() and _django_has_orbit()


def _django_has_orbit() -> bool:
    """Return whether the project has the embedded or the dashboard app, any task, or a Celery app."""
    from django.apps import apps

    from receiver.django.project import app

    if any(config.name.startswith(f"{RECEIVER_APP}.") for config in apps.get_app_configs()):
        return True
    try:
        with importing_application():
            return bool(app.handlers) or app.celery is not None
    except InvalidConfiguration:
        return True  # a module that cannot be imported may have tasks


def database_has_orbit() -> bool:
    """Return whether the database has an embedded Orbit, or rows of a receiver or of a task's sender.

    This blocks. Raises DatabaseError, and the errors of wrong settings.
    """
    return loop.run(_has_receiver_rows()) or has_embedded_tables(VARIABLES)


async def _has_receiver_rows() -> bool:
    async with Lane(load_dsn(VARIABLES), name="receiver-doctor") as lane:
        reader = RowReader(lane, {}, CALL_TIMEOUT_S)
        # `first_time` alone needs none of these tables.
        readable = await lane.read(read_readable_tables, budget_s=CALL_TIMEOUT_S)
        for table in (receiver_state, receiver_inbox, receiver_outbox):
            if table.name in readable and await reader.fetch(select_any(table.name)):
                return True
    return False

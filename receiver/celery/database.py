"""Find the database that Celery's setting `receiver_database_url` names. A Django project uses DATABASES instead.

A process has one database for its tasks. kombu does not tell a transport which app sends a message, and a task's next
steps commit with its outcome. So apps that name different databases are refused, and nothing is guessed.
"""

from __future__ import annotations

import gc
import sys
from functools import lru_cache
from typing import TYPE_CHECKING, Any

from celery._state import _get_active_apps

from orbit.runtime import advice
from orbit.runtime.settings import Environment, SettingsError
from orbit.runtime.variables import VARIABLES
from receiver.core.config.names import DSN_VARIABLE, PREFIXED_URL_SETTING, URL_SETTING, dsns_from_celery
from receiver.django.installed import is_django_app_configured

if TYPE_CHECKING:
    from collections.abc import Mapping


def dsn_from_settings(celery: Any) -> str | None:
    """Return the DSN for an app's setting, or None if it has none. Raises SettingsError and InvalidDSN."""
    url = celery.conf.get(URL_SETTING) or celery.conf.get(PREFIXED_URL_SETTING)
    if isinstance(url, str):
        url = url.strip()  # one from a file of secrets often ends in a line break
    if not url or is_django_app_configured():
        return None
    is_hashable = url.__hash__ is not None
    return _url_to_dsn(url) if is_hashable else _url_to_dsn.__wrapped__(url)


@lru_cache(maxsize=16)
def _url_to_dsn(url: object) -> str:
    from receiver.celery.database_url import dsn_of_url  # a sender without the setting needs no SQLAlchemy

    dsns_from_celery.add(dsn := dsn_of_url(url))
    return dsn


def dsn_variable_from_celery(variables: Mapping[str, str]) -> dict[str, str]:
    """Return `{DSN_VARIABLE: dsn}` if a Celery app names the database and `variables` lacks it, and otherwise `{}`.

    As with Django, a variable that is set can give another account or address, but not another database. Raises
    SettingsError and InvalidDSN.
    """
    dsn = _dsn_of_process()
    if dsn is None:
        return {}
    environment_dsn = Environment(variables).optional_secret(DSN_VARIABLE)
    if environment_dsn is None:
        return {DSN_VARIABLE: dsn}
    if environment_dsn != dsn:
        from orbit.mysql.dsn import DSN

        if DSN.parse(environment_dsn, source=DSN_VARIABLE).database != DSN.parse(dsn).database:
            raise SettingsError(DSN_VARIABLE, f"is not the database in Celery's setting {URL_SETTING}; unset it")
    return {}


def database_variables() -> Mapping[str, str]:
    """Return the variables from which a sender of tasks reads its DSN. If that comes from Celery, it is the only one.

    Raises SettingsError and InvalidDSN.
    """
    variables = dsn_variable_from_celery(VARIABLES) or VARIABLES
    if not (variables.get(DSN_VARIABLE) or variables.get(f"{DSN_VARIABLE}_FILE")):
        raise SettingsError(
            DSN_VARIABLE,
            f"is not set; set it, {DSN_VARIABLE}_FILE, or Celery's setting {URL_SETTING} ({PREFIXED_URL_SETTING})",
        )
    return variables


def environment_for_app(celery: Any) -> dict[str, str]:
    """Return a copy of the environment with the app's database. Raises SettingsError and InvalidDSN.

    If the database comes from the app, a command that one of our messages suggests only works with that app. So this
    makes messages say `receiver -A module:name status` instead of `receiver status`.
    """
    dsn_variable = dsn_variable_from_celery(VARIABLES)
    if dsn_variable and advice.program is None:
        advice.name_app(_import_name_of(celery))
    return {**VARIABLES, **dsn_variable}


def _dsn_of_process() -> str | None:
    if len(dsns := _dsns_of_apps()) > 1:
        _collect_garbage_once(frozenset(dsns))
        dsns = _dsns_of_apps()
    if len(dsns) > 1:
        raise SettingsError(
            URL_SETTING,
            f"differs between the Celery apps {' and '.join(sorted(dsns.values()))}, but a process has one database for"
            " its tasks; give them the same URL, or call close() on an app that is no longer used",
        )
    return next(iter(dsns), None)


@lru_cache(maxsize=1)
def _collect_garbage_once(_conflict: frozenset[str]) -> None:
    """Free unused apps, such as that of an earlier test, which Celery lists until they are garbage collected.

    That is too slow for each task, so the cache lets it happen once for the same set of conflicting DSNs.
    """
    gc.collect()


def _dsns_of_apps() -> dict[str, str]:
    return {dsn: str(app.main) for app in list(_get_active_apps()) if (dsn := dsn_from_settings(app))}


def _import_name_of(celery: Any) -> str:
    for module_name, module in list(sys.modules.items()):
        # The exact type, because reading a lazy module would import it.
        if type(module) is type(sys) and not module_name.startswith(("__", "celery.")):
            for name, value in list(vars(module).items()):
                if value is celery:
                    return f"{module_name}:{name}"
    return "MODULE:APP"

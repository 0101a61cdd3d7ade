"""Small queries about the Django project in this process: whether it has our apps, and which database they use.

Importing this module does not import Django, and the functions that test for it or for our apps are safe to call
without it.
"""

from __future__ import annotations

import os
import sys
from importlib import import_module
from typing import TYPE_CHECKING, Any, Final

from receiver.core.config.names import DEFAULT_NAME

if TYPE_CHECKING:
    from collections.abc import Mapping

RECEIVER_APP: Final = "receiver.django"
EMBEDDED_APP: Final = "receiver.django.embedded"
ALIAS_SETTING: Final = "RECEIVER_DATABASE"
DEFAULTS_SETTING: Final = "RECEIVER_TASK_DEFAULTS"


def database_alias() -> str:
    return str(getattr(django_settings(), ALIAS_SETTING, "default"))


def receiver_name() -> str:
    """Return the name under which `manage.py receiver` stores results. Without Django, it is the default."""
    if not is_django_app_ready():
        return DEFAULT_NAME
    name = os.environ.get("RECEIVER_NAME", "").strip() or getattr(django_settings(), "RECEIVER_NAME", None)
    return str(name or DEFAULT_NAME)


def is_test_database(database: Mapping[str, Any]) -> bool:
    """Return whether an entry of DATABASES has the name that Django gives it during tests. No I/O."""
    return bool(database["NAME"].startswith(database["TEST"]["NAME"] or "test_"))


def has_transaction(connection: Any) -> bool:
    """Return whether a connection of Django is in a transaction. This does not connect."""
    autocommit = connection.settings_dict["AUTOCOMMIT"] if connection.connection is None else connection.autocommit
    return bool(connection.in_atomic_block or not autocommit)


def configured_database_name(connection: Any) -> str:
    """Return the database in a connection's settings. It is empty if only an option file names it."""
    options = connection.settings_dict["OPTIONS"]
    return str(options.get("database") or options.get("db") or connection.settings_dict["NAME"] or "")


def is_django_set_up() -> bool:
    apps = getattr(sys.modules.get("django.apps"), "apps", None)
    return apps is not None and apps.ready


def is_django_app_ready() -> bool:
    return is_django_set_up() and sys.modules["django.apps"].apps.is_installed(RECEIVER_APP)


def has_embedded_app() -> bool:
    return is_django_app_ready() and sys.modules["django.apps"].apps.is_installed(EMBEDDED_APP)


def is_django_app_configured() -> bool:
    """Return whether Django's settings have this app, even if Django is not set up yet."""
    if "django.conf" not in sys.modules:
        return False
    if not (django_settings().configured or os.environ.get("DJANGO_SETTINGS_MODULE")):
        return False
    return any(app_name.startswith(RECEIVER_APP) for app_name in django_settings().INSTALLED_APPS)


def django_settings() -> Any:
    return (sys.modules.get("django.conf") or import_module("django.conf")).settings  # fast, for each handler call

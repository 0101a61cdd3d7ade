"""Warns if Django is set up on the receiver's database, but without our app.

Django's ORM then keeps its own connection inside a handler, so its writes do not commit with the event. Only settings
are read here: nothing connects, and Django is not imported unless the process has set it up.
"""

from __future__ import annotations

import sys
from importlib import import_module
from typing import TYPE_CHECKING, Any, Final

from orbit.runtime.logs import get_logger
from receiver.app.definition import App
from receiver.core.handler.mistakes import ACCEPT_VARIABLE
from receiver.core.handler.router import Router, has_functions
from receiver.django.config import get_database_name
from receiver.django.installed import ALIAS_SETTING, RECEIVER_APP, database_alias

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit.mysql.dsn import DSN
    from receiver.core.handler.mistakes import Mistakes

_log: Final = get_logger(__name__)


def warn_of_missing_app(handler: object, dsn: DSN, mistakes: Mistakes) -> None:
    if problem := describe_missing_app(handler, dsn, mistakes):
        reason, todo = problem
        _log.warning("django app missing", reason=reason, todo=todo)


def describe_missing_app(handler: object, dsn: DSN, mistakes: Mistakes) -> tuple[str, str] | None:
    """If the ORM would bypass this handler's transaction, return the effect, and what to do."""
    apps = getattr(sys.modules.get("django.apps"), "apps", None)
    if apps is None or not apps.ready or apps.is_installed(RECEIVER_APP):
        return None
    if mistakes.accept_outside_writes or not _has_user_code(handler):
        return None
    databases = import_module("django.db").connections.settings
    aliases = [alias for alias, database in databases.items() if _may_be_same_database(database, dsn)]
    if not aliases:
        return None
    todo = f'in Django\'s settings, write INSTALLED_APPS += ["{RECEIVER_APP}"]'
    if database_alias() not in aliases:
        todo += f' and {ALIAS_SETTING} = "{aliases[0]}"'
    if isinstance(handler, Router):
        effect, harmless = "is refused, and its result fails", "makes no such write"
    else:
        effect = "does not commit with the result, and can be applied twice"
        harmless = "needs no such write to commit with a result"
    return (
        f'Django is set up without "{RECEIVER_APP}", so a write of its ORM in your handler {effect}',
        f"{todo}; if your handler {harmless}, set {ACCEPT_VARIABLE}=1 instead",
    )


def _has_user_code(handler: object) -> bool:
    """Whether the handler is known to run the user's code in a result's transaction. An ordinary task runs outside."""
    if isinstance(handler, App):
        # With Celery, each task has result functions of our own, so their presence says nothing.
        return handler.has_bodies or (handler.celery is None and has_functions(handler))
    return has_functions(handler) if isinstance(handler, Router) else handler is not None


def _may_be_same_database(database: Mapping[str, Any], dsn: DSN) -> bool:
    """Whether an entry of DATABASES is MySQL, and has the DSN's database or leaves its name to an option file.

    Hosts and ports are not compared, because one server can have several addresses, such as a socket and a proxy.
    """
    try:
        name = get_database_name(database)
        has_option_file = any(database["OPTIONS"].get(option) for option in ("read_default_file", "option_files"))
        if name != dsn.database and (name or not has_option_file):
            return False
        backend = import_module("django.db.utils").load_backend(database["ENGINE"])
        return bool(backend.DatabaseWrapper.vendor == "mysql")
    except Exception:  # noqa: BLE001 - an entry that Django cannot use writes nothing, and must not prevent a start
        return False

"""Do for a worker what Django does for a web server: set the project up, and look after its database connections.

Nothing here imports Django unless the process is meant to use it.
"""

from __future__ import annotations

import logging
import os
import sys
from contextlib import contextmanager, suppress
from importlib import import_module
from typing import TYPE_CHECKING, Any, Final

from orbit.sdk.usercode.exceptions import class_name, line_of
from orbit.sdk.usercode.named import NotFound, load_named

if TYPE_CHECKING:
    from collections.abc import Iterator

MODULE_VARIABLE: Final = "DJANGO_SETTINGS_MODULE"

_log: Final = logging.getLogger(__name__)


def load_in_project(name: str) -> object:
    """Call `load_named`, and set Django up if the environment names its settings. Raises NotFound.

    The module gets the first try, because it may prepare the environment for the settings, and set Django up itself.
    """
    try:
        found = load_named(name)
    except NotFound as error:
        if "django.conf" not in sys.modules or _is_set_up():
            raise
        if not os.environ.get(MODULE_VARIABLE):
            raise NotFound(f"{error.problem}; in a Django project, set {MODULE_VARIABLE}", error.error) from None
        _set_up()
        return load_named(name)
    if os.environ.get(MODULE_VARIABLE) and not _is_set_up():
        try:
            _set_up()
        except NotFound as error:
            _log.warning("worker: %s %s", name, error)  # the tasks may not need it
    return found


def _is_set_up() -> bool:
    return "django.apps" in sys.modules and bool(sys.modules["django.apps"].apps.ready)


def _set_up() -> None:
    try:
        import_module("django").setup()
    except Exception as error:  # noqa: BLE001 - the project's modules can do anything
        problem = f"cannot use Django: {class_name(error)} at {line_of(error)}; run: manage.py check"
        raise NotFound(problem, error) from None


@contextmanager
def fresh_connections() -> Iterator[None]:
    """Treat this thread's connections as around a request: CONN_MAX_AGE decides whether they stay open.

    One that has stayed open is tested first, even without CONN_HEALTH_CHECKS, because a failed task may need a person.
    """
    for connection in _open_connections():
        with suppress(Exception):
            connection.queries_log.clear()
            if not connection.is_usable():
                connection.close()
            connection.close_if_unusable_or_obsolete()
    try:
        yield
    finally:
        for connection in _open_connections():
            with suppress(Exception):  # the task's outcome is certain, whatever its connection does now
                connection.close_if_unusable_or_obsolete()


class OrmThread:
    """Gives one task its own thread for the ORM's async methods, as Django does for an ASGI request.

    By default all tasks would share one thread, whose connection nobody replaces. The thread starts at its first use.
    """

    def __init__(self) -> None:
        """Call this in the task's context."""
        self._asgiref: Any = sys.modules.get("asgiref.sync") if "django.db" in sys.modules else None
        if self._asgiref is not None:
            self._key = self._asgiref.ThreadSensitiveContext()
            self._asgiref.SyncToAsync.thread_sensitive_context.set(self._key)

    def close(self) -> None:
        """Let the thread close its connections and end. Leaving asgiref's own context would block the event loop."""
        if self._asgiref and (thread := self._asgiref.SyncToAsync.context_to_thread_executor.pop(self._key, None)):
            with suppress(RuntimeError):  # Python is exiting
                thread.submit(sys.modules["django.db"].connections.close_all)
            thread.shutdown(wait=False)


def _open_connections() -> list[Any]:
    with suppress(Exception):  # Django is not used, or has no settings
        return [
            connection
            for connection in sys.modules["django.db"].connections.all(initialized_only=True)
            if connection.connection
        ]
    return []

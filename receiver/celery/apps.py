"""Find the Celery apps of this process, and the `receiver.App` that runs the tasks of each."""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final, TypeVar

# Celery's private list of all apps is needed, because `current_app` is only right in the thread that has made the app.
from celery._state import _get_active_apps, get_current_worker_task
from celery.app.utils import find_app

from orbit.runtime.settings import SettingsError
from orbit.sdk.usercode.named import not_imported
from receiver.django.installed import is_django_app_configured

if TYPE_CHECKING:
    from receiver.app.definition import App
    from receiver.celery.messages.conversion import Message

F = TypeVar("F", bound=Callable[..., Any])

TRANSPORT: Final = "receiver.celery:Transport"
RESULT_FUNCTIONS: Final[list[tuple[Any, bool, Callable[..., Any]]]] = []
"""What the decorators have registered, as (task, whether it is for a success, function).

It holds the task and not its name. A `shared_task` is a lazy proxy, and reading its name would evaluate it while the
application is still being imported.
"""
_APPS: Final[dict[Any, App]] = {}


def on_success(task: Any) -> Callable[[F], F]:
    """Return a decorator for a function `(tx, event, result)`, which runs in the transaction that stores a success."""
    return lambda function: _register_result_function(task, True, function)


def on_failure(task: Any) -> Callable[[F], F]:
    """Return a decorator for a function `(tx, event)`, for FAILED, CANCELLED and NEEDS_REVIEW, but not for a retry."""
    return lambda function: _register_result_function(task, False, function)


def _register_result_function(task: Any, is_for_success: bool, function: F) -> F:
    RESULT_FUNCTIONS.append((task, is_for_success, function))
    return function


def celery_apps() -> list[Any]:
    return [celery for celery in list(_get_active_apps()) if uses_our_transport(celery)]


def uses_our_transport(celery: Any) -> bool:
    return "receiver.celery" in str(celery.conf.broker_transport)


def find_sending_app(message: Message) -> Any:
    """Return the Celery app that has sent a message, or None if no app uses our transport.

    kombu does not tell a transport who sends, and apps share their connections. They also share their tasks by default,
    so the task's name is not enough. There are two better hints: a call has its app's id as `reply_to`, and the next
    steps of a canvas are sent by the app of the running task.
    """
    apps, running_task = celery_apps(), get_current_worker_task()
    callers = [app for app in apps if app.thread_oid == message["properties"].get("reply_to")]
    task_owners = [app for app in apps if running_task is not None and app is running_task.app]
    candidates = [*callers, *task_owners, *apps]
    for app in candidates:
        if message["headers"].get("task") in app.tasks:
            return app
    return candidates[0] if candidates else None


def resolve_app_name(app_option: str) -> str:
    """Return `module:name` for any value that `celery -A` accepts, such as a package's name. Raises SettingsError."""
    try:
        app = find_app(app_option)
    except Exception as error:  # noqa: BLE001 - the application's modules can do anything
        if isinstance(error, AttributeError) and app_option in sys.modules:
            raise SettingsError("--app", f"finds no Celery app in {app_option}; give it as module:name") from None
        raise SettingsError(f"--app {app_option}", str(not_imported(error, app_option))) from None
    for module in (app_option, f"{app_option}.celery", app_option.rpartition(".")[0]):
        for name, value in getattr(sys.modules.get(module), "__dict__", {}).items():
            if value is app:
                return f"{module}:{name}"
    raise SettingsError("--app", "finds an app that has no name in its module; give it as module:name")


def app_of(celery: Any) -> App:
    """Return the App that runs the tasks of a Celery app. With Django, it is the project's. Raises SettingsError."""
    # The argument can be the proxy `current_app`, but the real app must be the key of `_APPS`.
    celery = getattr(celery, "_get_current_object", lambda: celery)()
    if celery not in _APPS:
        app = _new_app()
        # A Django project has only one App, and another Celery app may already have taken it.
        if app.celery is not None:
            raise SettingsError("broker_transport", "is set in several Celery apps; only one of a project can have it")
        app.celery, _APPS[celery] = celery, app
    return _APPS[celery]


def _new_app() -> App:
    """Return the Django project's App, or else a new one.

    The imports are late: a process that only sends tasks needs no App, and one without Django has no project.
    """
    if is_django_app_configured():
        from receiver.django.project import app

        return app
    from receiver.app.definition import App

    return App()

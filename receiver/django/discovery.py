"""Import the module `tasks` of each installed Django app, so that its tasks are registered with the project's App."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Final

from django.apps import apps
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.utils.module_loading import module_has_submodule

from orbit.runtime.logs import get_logger
from orbit.runtime.settings import SettingsError
from orbit.sdk.usercode.django import MODULE_VARIABLE
from orbit.sdk.usercode.named import NotFound, load_named
from receiver import features
from receiver.django.task_apis import default_api

if TYPE_CHECKING:
    from receiver.app.definition import App

_log: Final = get_logger(__name__)


def discover(project: App) -> None:
    """Import each tasks.py. Raises SettingsError."""
    if not apps.ready:
        raise SettingsError(MODULE_VARIABLE, "must be set, so that the project's tasks can be found")
    if hasattr(settings, "TASKS"):
        _create_task_backends()
    for config in apps.get_app_configs():
        # Our own app has a tasks.py too, but that is the backend for `django.tasks`.
        if config.name != "receiver.django" and module_has_submodule(config.module, "tasks"):
            _import_tasks(f"{config.name}.tasks", is_library="site-packages" in Path(config.path).parts)
    for feature in features.in_use():
        feature.after_discovery(project)
    if project.celery is None and "receiver.celery" in str(getattr(settings, "CELERY_BROKER_TRANSPORT", "")):
        raise SettingsError(
            "CELERY_BROKER_TRANSPORT",
            "is set, but no imported Celery app has it; name the app, as in RECEIVER_HANDLER = 'shop.celery:app',"
            " and let it read Django's settings with namespace='CELERY'",
        )


def _create_task_backends() -> None:
    """Our backend for `django.tasks` registers its tasks with the App when it is created."""
    try:
        default_api().task_backends.all()
    except (ImportError, ImproperlyConfigured) as error:
        # Without Django 6 or a recent backport, a setting that does not name our backend is no concern of ours.
        if isinstance(error, ImproperlyConfigured) or "receiver.django.tasks.Backend" in str(settings.TASKS):
            raise SettingsError("TASKS", f"cannot be used: {error}") from None


def _import_tasks(module: str, *, is_library: bool) -> None:
    """A library's failure is only logged: its module may need Celery, which the project may lack."""
    try:
        # `load_named` takes `module:attribute`, and every module has `__name__`.
        load_named(f"{module}:__name__")
    except NotFound as error:
        if not is_library:
            raise SettingsError(module, str(error)) from None
        _log.warning("tasks of a library not loaded", module=module, reason=error.problem)

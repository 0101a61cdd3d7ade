"""Find the modules with a Django project's tasks."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from django.apps import apps
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.utils.module_loading import module_has_submodule

from orbit.runtime.logs import get_logger
from orbit.runtime.settings import SettingsError
from orbit.sdk.usercode.django import MODULE_VARIABLE
from orbit.sdk.usercode.named import NotFound, load_named
from receiver.django.task_apis import default_api

_log: Final = get_logger(__name__)


def import_tasks() -> None:
    """Import each tasks.py, and the backends of `django.tasks`. Raises SettingsError."""
    if not apps.ready:
        raise SettingsError(MODULE_VARIABLE, "must be set, so that the project's tasks can be found")
    if hasattr(settings, "TASKS"):
        _make_backends()
    for config in apps.get_app_configs():
        if config.name != "receiver.django" and module_has_submodule(config.module, "tasks"):
            _import_tasks(f"{config.name}.tasks", library="site-packages" in Path(config.path).parts)


def _make_backends() -> None:
    """Make each backend in TASKS, because ours then adds its tasks to the app."""
    try:
        default_api().task_backends.all()
    except (ImportError, ImproperlyConfigured) as error:
        # Without Django 6 or a recent backport, a setting that does not name our backend is no concern of ours.
        if isinstance(error, ImproperlyConfigured) or "receiver.django.tasks.Backend" in str(settings.TASKS):
            raise SettingsError("TASKS", f"cannot be used: {error}") from None


def _import_tasks(module: str, *, library: bool) -> None:
    """Import a tasks.py. A library's failure is only logged: its module may need Celery, which the project may lack."""
    try:
        load_named(f"{module}:__name__")
    except NotFound as error:
        if not library:
            raise SettingsError(module, str(error)) from None
        _log.warning("tasks of a library not loaded", module=module, reason=error.problem)

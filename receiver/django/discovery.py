"""Find the modules with a Django project's tasks."""

from __future__ import annotations

from pathlib import Path
from typing import Final

import django
from django.apps import apps
from django.core.exceptions import ImproperlyConfigured
from django.utils.module_loading import import_string, module_has_submodule

from orbit.runtime.logs import get_logger
from orbit.runtime.settings import SettingsError
from orbit.sdk.usercode.django import MODULE_VARIABLE
from orbit.sdk.usercode.named import NotFound, load_named

_log: Final = get_logger(__name__)


def import_tasks() -> None:
    """Import each tasks.py, and the backends of `django.tasks`. Raises SettingsError."""
    if not apps.ready:
        raise SettingsError(MODULE_VARIABLE, "must be set, so that the project's tasks can be found")
    if django.VERSION >= (6,):
        try:
            import_string("django.tasks.task_backends").all()  # the import of our backend adds its task
        except ImproperlyConfigured as error:
            raise SettingsError("TASKS", f"cannot be used: {error}") from None
    for config in apps.get_app_configs():
        if config.name != "receiver.django" and module_has_submodule(config.module, "tasks"):
            _import_tasks(f"{config.name}.tasks", library="site-packages" in Path(config.path).parts)


def _import_tasks(module: str, *, library: bool) -> None:
    """Import a tasks.py. A library's failure is only logged: its module may need Celery, which the project may lack."""
    try:
        load_named(f"{module}:__name__")
    except NotFound as error:
        if not library:
            raise SettingsError(module, str(error)) from None
        _log.warning("tasks of a library not loaded", module=module, reason=error.problem)

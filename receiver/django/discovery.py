"""Import the module `tasks` of each installed Django app, so that its tasks are registered with the project's App."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Final

from django.apps import apps
from django.utils.module_loading import module_has_submodule

from orbit.runtime.logs import get_logger
from orbit.runtime.settings import SettingsError
from orbit.sdk.usercode.django import MODULE_VARIABLE
from orbit.sdk.usercode.named import NotFound, load_named
from receiver.app.extension import EXTENSIONS

if TYPE_CHECKING:
    from receiver.app.definition import App

_log: Final = get_logger(__name__)


def discover(project: App) -> None:
    """Import each tasks.py. Raises SettingsError."""
    if not apps.ready:
        raise SettingsError(MODULE_VARIABLE, "must be set, so that the project's tasks can be found")
    for extension in EXTENSIONS:
        extension.before_discovery(project)
    for config in apps.get_app_configs():
        # Our own app has a tasks.py too, but that is the backend for `django.tasks`.
        if config.name != "receiver.django" and module_has_submodule(config.module, "tasks"):
            _import_tasks(f"{config.name}.tasks", is_library="site-packages" in Path(config.path).parts)
    for extension in EXTENSIONS:
        extension.after_discovery(project)


def _import_tasks(module: str, *, is_library: bool) -> None:
    """A library's failure is only logged: its module may need Celery, which the project may lack."""
    try:
        # `load_named` takes `module:attribute`, and every module has `__name__`.
        load_named(f"{module}:__name__")
    except NotFound as error:
        if not is_library:
            raise SettingsError(module, str(error)) from None
        _log.warning("tasks of a library not loaded", module=module, reason=error.problem)

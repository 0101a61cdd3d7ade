"""The App of a Django project: `from receiver.django import app`. Its tasks are in each installed app's tasks.py."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Final

import django
from django.apps import apps
from django.core.exceptions import ImproperlyConfigured
from django.utils.module_loading import import_string, module_has_submodule

from orbit.runtime.logs import get_logger
from orbit.runtime.settings import SettingsError
from orbit.sdk.usercode.django import MODULE_VARIABLE
from orbit.sdk.usercode.named import NotFound, load_named
from receiver.app.definition import App
from receiver.django import outbox

if TYPE_CHECKING:
    from receiver.outbox.request import Options

_log: Final = get_logger(__name__)


class DjangoApp(App):
    """Submits with Django's connection, and finds the modules with its tasks."""

    _discovered = False

    def write_task(self, name: str, payload: object, key: str, options: Options) -> None:
        """Write a task inside `atomic`."""
        outbox.submit(name, payload, key=key, **options)

    def discover(self) -> None:
        """Import each tasks.py, and the backends of `django.tasks`. Raises SettingsError.

        This waits until the app is used to run something, so that web servers and migrations do not pay for it.
        """
        if self._discovered:
            return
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
        self._discovered = True


def _import_tasks(module: str, *, library: bool) -> None:
    """Import a tasks.py. A library's failure is only logged: its module may need Celery, which the project may lack."""
    try:
        load_named(f"{module}:__name__")
    except NotFound as error:
        if not library:
            raise SettingsError(module, str(error)) from None
        _log.warning("tasks of a library not loaded", module=module, reason=error.problem)


app: Final = DjangoApp()

"""The App of a Django project: `from receiver.django import app`. Its tasks are in each installed app's tasks.py."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit.runtime.extras import load
from receiver.app.definition import App
from receiver.django import outbox

if TYPE_CHECKING:
    from receiver.outbox.request import Options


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
        if not self._discovered:
            load("receiver.django.discovery:import_tasks")()
            self._discovered = True


app: Final = DjangoApp()

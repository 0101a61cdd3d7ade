"""The App of a Django project: `from receiver.django import app`. Its tasks are in each installed app's tasks.py."""

from __future__ import annotations

import os
import sys
from typing import TYPE_CHECKING, Any, Final

from asgiref.sync import sync_to_async
from django.conf import ENVIRONMENT_VARIABLE, settings

from orbit.runtime.extras import load
from orbit.runtime.settings import SettingsError
from receiver.app.definition import App
from receiver.app.options import app_defaults
from receiver.django import outbox
from receiver.django.installed import DEFAULTS_SETTING, receiver_name
from receiver.outbox.insert import by_payload
from receiver.outbox.progress import query

if TYPE_CHECKING:
    from collections.abc import Sequence

    from receiver.app.options import TaskDefaults
    from receiver.outbox.request import Options


class DjangoApp(App):
    """Submits and reads with Django's connection, and finds the modules with its tasks."""

    _discovered = False

    def write_task(self, name: str, payload: object, key: str, options: Options) -> None:
        """Write a task inside `atomic`."""
        outbox.write(by_payload(outbox.row_in_project(name, payload, key, options), key))

    def _read_task(self, name: str, key: str) -> Sequence[Sequence[Any]]:
        """Read a task's progress with Django's connection."""
        return outbox.read_progress(query(), name, key)

    async def _aread_task(self, name: str, key: str) -> Sequence[Sequence[Any]]:
        """Read in the thread in which Django's ORM would. After a cancellation, the query ends there."""
        return await sync_to_async(self._read_task)(name, key)

    def _task_defaults(self) -> TaskDefaults:
        """Read the setting. A module with tasks can also be imported without any settings, as by Sphinx."""
        if not (settings.configured or os.environ.get(ENVIRONMENT_VARIABLE)):
            return {}
        return app_defaults(getattr(settings, DEFAULTS_SETTING, None), DEFAULTS_SETTING)

    def _receiver_name(self) -> str:
        return receiver_name()

    def discover(self) -> None:
        """Import each tasks.py, and the backends of `django.tasks`. Raises SettingsError.

        This waits until the app is used to run something, so that web servers and migrations do not pay for it.
        """
        if not self._discovered:
            load("receiver.django.discovery:import_tasks")()
            self._find_celery()
            self._discovered = True
        super().discover()

    def _find_celery(self) -> None:
        """A project imports its Celery app in its `__init__.py`, or in a module with tasks."""
        if self.celery is None and "celery.app.base" in sys.modules:
            for celery in load("receiver.celery.apps:celery_apps")():
                load("receiver.celery.apps:app_of")(celery)
        if self.celery is None and "receiver.celery" in str(getattr(settings, "CELERY_BROKER_TRANSPORT", "")):
            raise SettingsError(
                "CELERY_BROKER_TRANSPORT",
                "is set, but no imported Celery app has it; name the app, as in RECEIVER_HANDLER = 'shop.celery:app',"
                " and let it read Django's settings with namespace='CELERY'",
            )


app: Final = DjangoApp()

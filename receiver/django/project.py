"""The App of a Django project: `from receiver.django import app`. Its tasks are in each installed app's tasks.py."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Any, Final

from asgiref.sync import sync_to_async
from django.conf import ENVIRONMENT_VARIABLE, settings
from django.db import connections

from receiver.app.definition import App
from receiver.app.options import parse_app_defaults
from receiver.django import outbox
from receiver.django.installed import DEFAULTS_SETTING, database_alias, receiver_name
from receiver.outbox.records import revocations
from receiver.outbox.records.progress import progress_query
from receiver.outbox.request import QUEUE_VARIABLE, build_revocation, with_payload_comparison

if TYPE_CHECKING:
    from collections.abc import Sequence

    from receiver.app.options import TaskDefaults
    from receiver.outbox.request import Options


class DjangoApp(App):
    """Submits and reads with Django's connection, and finds the modules with its tasks."""

    _discovered = False

    def write_task(self, name: str, payload: object, key: str, options: Options) -> None:
        """Write a task into the outbox, as part of the caller's `atomic` block."""
        outbox.write(with_payload_comparison(outbox.build_project_row(name, payload, key, options), key))

    def _cancel_task(self, _name: str, key: str, queue_id: str | None) -> None:
        values = build_revocation(key, queue_id, getattr(settings, QUEUE_VARIABLE, None))
        outbox.execute([(revocations.INSERT, values)], connections[database_alias()])

    async def _acancel_task(self, name: str, key: str, queue_id: str | None) -> None:
        """Write in the thread that Django's async ORM uses. If the caller is cancelled, that thread still finishes."""
        await sync_to_async(self._cancel_task)(name, key, queue_id)

    def _read_task(self, name: str, key: str) -> Sequence[Sequence[Any]]:
        return outbox.read_progress(progress_query(), name, key)

    async def _aread_task(self, name: str, key: str) -> Sequence[Sequence[Any]]:
        """Read in the thread that Django's async ORM uses. If the caller is cancelled, that thread still finishes."""
        return await sync_to_async(self._read_task)(name, key)

    def _task_defaults(self) -> TaskDefaults:
        """Return the default options of tasks from Django's settings.

        There are none if a module with tasks is imported without any settings, as by Sphinx.
        """
        if not (settings.configured or os.environ.get(ENVIRONMENT_VARIABLE)):
            return {}
        return parse_app_defaults(getattr(settings, DEFAULTS_SETTING, None), DEFAULTS_SETTING)

    def _receiver_name(self) -> str:
        return receiver_name()

    def discover(self) -> None:
        """Import each tasks.py, and add the tasks of Celery and `django.tasks`. Raises SettingsError.

        This waits until the app is used to run something, so that web servers and migrations do not pay for it.
        """
        if not self._discovered:
            from receiver.django.discovery import discover

            discover(self)
            self._discovered = True
        super().discover()


app: Final = DjangoApp()

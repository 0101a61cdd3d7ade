"""The hooks through which `receiver.App` supports Celery; `receiver.app.extension` says when each is called.

Every App loads this module. So each method imports what it needs only when it is called, and a process that has not
imported Celery does not import it here either.
"""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Final

from receiver.app.extension import Extension

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Mapping

    from orbit.protocol.http.permissions import Permission
    from receiver.app.definition import App
    from receiver.app.extension import Companion, IgnoredSetting, WorkOptions

_APP_MODULE: Final = "celery.app.base"
"""No Celery app can exist until this is imported."""


class CeleryExtension(Extension["App"]):
    def app_for(self, found: object) -> App | None:
        if _APP_MODULE not in sys.modules or not isinstance(found, sys.modules[_APP_MODULE].Celery):
            return None
        from receiver.celery.apps import app_of

        return app_of(found)

    def after_discovery(self, project: App) -> None:
        """Attach the Celery app of a Django project, once its modules with tasks are imported. Raises SettingsError.

        A project imports its Celery app in its `__init__.py`, or in one of those modules.
        """
        from orbit.runtime.settings import SettingsError
        from receiver.django.installed import django_settings

        if project.celery is None and _APP_MODULE in sys.modules:
            from receiver.celery.apps import app_of, celery_apps

            for celery in celery_apps():
                app_of(celery)  # with Django, this sets `project.celery`
        is_wanted = "receiver.celery" in str(getattr(django_settings(), "CELERY_BROKER_TRANSPORT", ""))
        if project.celery is None and is_wanted:
            raise SettingsError(
                "CELERY_BROKER_TRANSPORT",
                "is set, but no imported Celery app has it; name the app, as in RECEIVER_HANDLER = 'shop.celery:app',"
                " and let it read Django's settings with namespace='CELERY'",
            )

    def add_tasks(self, app: App) -> None:
        if app.celery is not None:
            from receiver.celery.worker.tasks import registrar_for

            registrar_for(app).add_new()

    def permissions(self, app: App) -> Collection[Permission]:
        """Return the extra permissions that the worker needs in Orbit.

        When a Celery task calls `retry()`, a new task goes on with its work, and the worker ends the old one as
        CANCELLED. Orbit only accepts that after a request to cancel it.
        """
        from orbit.protocol.http.permissions import Permission

        return () if app.celery is None else (Permission.TASKS_CANCEL,)

    def ignored(self, app: App, checked: Collection[str]) -> Iterable[IgnoredSetting]:
        if app.celery is None:
            return ()
        from receiver.celery.sending.misspelt import find_ignored_options

        return find_ignored_options(app.celery, checked)

    def encryption_options(self, app: App) -> Mapping[str, object]:
        if app.celery is None:
            return {}
        from receiver.celery.messages.encrypted import option_of

        return {name: option_of(task) for name, task in app.celery.tasks.items()}

    def only_sends_task(self, callback: object) -> bool:
        """Whether a callback of Django's `on_commit` only sends a task that would join an open transaction."""
        if "celery" not in sys.modules:
            return False
        from receiver.celery.sending.transactional import is_transactional_send

        return is_transactional_send(callback)

    def prepare_worker(self, app: App, options: WorkOptions) -> Companion | None:
        """Apply the settings of Celery's worker when `receiver work` starts. Raises InvalidConfiguration."""
        if app.celery is None:
            if options.beat:
                from orbit.sdk.errors import InvalidConfiguration

                raise InvalidConfiguration(
                    "--beat and RECEIVER_BEAT run Celery's scheduler, but this worker has no Celery app; leave them"
                    " out, because an App's own schedules run without them"
                )
            return None
        from orbit.sdk.runner.service import registry_of
        from receiver.celery.worker.lifecycle import Worker

        # As under Celery, a program that a finished task has left running is not killed with the child process.
        registry_of(app).keeps_programs = True
        return Worker(app, options)

"""The extension that adds the tasks of `django.tasks` to a Django project's App.

Every process that imports `receiver` loads this module, so Django is only imported inside the hook.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from receiver.app.extension import Extension

if TYPE_CHECKING:
    from receiver.app.definition import App


class DjangoTasksExtension(Extension["App"]):
    """A project uses `django.tasks` or its backport if it has the setting TASKS."""

    def before_discovery(self, project: App) -> None:
        """Instantiate each backend in TASKS. Our backend registers its tasks with the App when it is created."""
        from django.conf import settings
        from django.core.exceptions import ImproperlyConfigured

        from orbit.runtime.settings import SettingsError
        from receiver.django.task_apis import default_api

        if not hasattr(settings, "TASKS"):
            return
        try:
            default_api().task_backends.all()
        except (ImportError, ImproperlyConfigured) as error:
            # Without Django 6 or a recent backport, a setting that does not name our backend is no concern of ours.
            if isinstance(error, ImproperlyConfigured) or "receiver.django.tasks.Backend" in str(settings.TASKS):
                raise SettingsError("TASKS", f"cannot be used: {error}") from None

"""The AppConfig of `receiver.django.embedded`, with which a project keeps Orbit's tables in its own database."""

from __future__ import annotations

from django.apps import AppConfig
from django.core.exceptions import ImproperlyConfigured

from orbit.runtime import advice
from receiver.django.installed import EMBEDDED_APP, RECEIVER_APP


class EmbeddedConfig(AppConfig):  # type: ignore[misc]  # - Django ships no types
    """Having this app in INSTALLED_APPS says that Orbit, the task queue, is *embedded* in the project's database.

    It does not make a web process import any more code.
    """

    name = EMBEDDED_APP
    label = "receiver_embedded"
    verbose_name = "Embedded Orbit"

    def ready(self) -> None:
        """Raise ImproperlyConfigured without the app that has the outbox and the commands."""
        if not self.apps.is_installed(RECEIVER_APP):
            raise ImproperlyConfigured(f'"{EMBEDDED_APP}" also needs "{RECEIVER_APP}" in INSTALLED_APPS')
        # From now on, messages suggest commands in their `manage.py` form, and give advice for an embedded Orbit.
        advice.program, advice.embedded = advice.program or advice.IN_DJANGO, True

"""The AppConfig of `receiver.django.embedded`, with which a project keeps Orbit's tables in its own database."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from django.apps import AppConfig
from django.core.exceptions import ImproperlyConfigured
from django.db.models.signals import pre_migrate

from orbit.runtime import advice
from receiver.django.installed import EMBEDDED_APP, RECEIVER_APP

if TYPE_CHECKING:
    from collections.abc import Sequence


class EmbeddedConfig(AppConfig):  # type: ignore[misc]  # - Django ships no types
    """Having this app in INSTALLED_APPS says that Orbit is embedded in the project's database.

    It does not make a web process import any more code.
    """

    name = EMBEDDED_APP
    label = "receiver_embedded"
    verbose_name = "Embedded Orbit"

    def ready(self) -> None:
        if not self.apps.is_installed(RECEIVER_APP):
            raise ImproperlyConfigured(f'"{EMBEDDED_APP}" also needs "{RECEIVER_APP}" in INSTALLED_APPS')
        advice.program, advice.embedded = advice.program or advice.IN_DJANGO, True
        # Django sends this signal for each app that has a `models` module. This one has none, so any sender will do.
        pre_migrate.connect(_install_only_once)


def _install_only_once(plan: Sequence[tuple[Any, bool]] = (), **_: object) -> None:
    """Leave Orbit's installer only in the first of this app's planned migrations.

    That one brings the tables to the installed release. Each later one would start the installer's process again, which
    takes seconds, and find nothing to do. Django loads the migrations anew for each command, so no other is affected.
    Repeating this call changes nothing.
    """
    from receiver.django.embedded.tables import migrate  # a web process needs no migrations

    own_migrations = [migration for migration, _backwards in plan or () if migration.app_label == EmbeddedConfig.label]
    for migration in own_migrations[1:]:
        migration.operations = [step for step in migration.operations if getattr(step, "code", None) is not migrate]

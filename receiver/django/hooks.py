"""Django's part in the core's work."""

from __future__ import annotations

from typing import TYPE_CHECKING

from receiver.core.feature import Feature, Project
from receiver.django.installed import database_alias, django_settings, is_django_app_ready

if TYPE_CHECKING:
    from collections.abc import Mapping


class Hooks(Feature):
    def project(self) -> Project | None:
        return Project(django_settings(), f"DATABASES[{database_alias()!r}]") if is_django_app_ready() else None

    def variables(
        self, given: Mapping[str, str], dsn: object, *, stores_results: bool, sets_up: bool
    ) -> dict[str, str]:
        from receiver.django import config

        if sets_up:
            return config.set_up_django_and_read_variables(given, stores_results=stores_results)
        return config.from_running_django(given, dsn, needs_handler=stores_results)

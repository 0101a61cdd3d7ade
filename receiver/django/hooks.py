"""Django's part in the core's work."""

from __future__ import annotations

from typing import TYPE_CHECKING

from receiver.core.feature import Feature, Project
from receiver.django.installed import database_alias, django_settings, is_django_app_ready

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit.mysql.dsn import DSN
    from orbit.mysql.lane import Lane
    from receiver.core.command.check import Check
    from receiver.core.handler.mistakes import Mistakes
    from receiver.core.settings import ConsumeSettings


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

    def warn_of_handler(self, handler: object, dsn: DSN, mistakes: Mistakes) -> None:
        from receiver.django.missing_app import warn_of_missing_app

        warn_of_missing_app(handler, dsn, mistakes)

    async def diagnose(self, lane: Lane, settings: ConsumeSettings | None, *, subscribed: bool) -> list[Check]:
        from receiver.core.command.check import Check, CheckState
        from receiver.django.missing_app import describe_missing_app

        problem = settings and describe_missing_app(settings.handler, settings.dsn, settings.mistakes)
        return [Check(CheckState.WARNING, "your function", *problem)] if problem else []

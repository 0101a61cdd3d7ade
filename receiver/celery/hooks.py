"""Celery's part in the core's work. The hooks for stored rows must also work where Celery is not installed."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Any, Final

from receiver import features
from receiver.core.feature import Feature

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable

    from orbit.mysql.lane import Lane
    from orbit.sdk import OrbitClient
    from receiver.core.consume.services import Services
    from receiver.core.observe.survey import Examination
    from receiver.core.retention.cleaner import Cleaner
    from receiver.core.settings import ConsumeSettings
    from receiver.core.setup.misspelt import IgnoredSetting

_APP_MODULE: Final = "celery.app.base"
"""No Celery app can exist until this is imported."""


class Hooks(Feature):
    def app_for(self, found: object) -> object | None:
        if not isinstance(found, getattr(sys.modules.get(_APP_MODULE), "Celery", ())):
            return None
        from receiver.celery.apps import app_of

        return app_of(found)

    def after_discovery(self, app: Any) -> None:
        """A project imports its Celery app in its `__init__.py`, or in a module with tasks."""
        if app.celery is None and _APP_MODULE in sys.modules:
            from receiver.celery.apps import app_of, celery_apps

            for celery in celery_apps():
                app_of(celery)  # with Django, this sets `app.celery`

    def add_tasks(self, app: Any) -> None:
        if app.celery is not None:
            from receiver.celery.worker.tasks import registrar_for

            registrar_for(app).add_new()

    def only_sends_task(self, callback: object) -> bool:
        from receiver.celery.sending.transactional import is_transactional_send

        return is_transactional_send(callback)

    def ignored_settings(self, handler: object, checked: Collection[str]) -> Iterable[IgnoredSetting]:
        app: Any = features.app_for(handler)
        if app is None or app.celery is None:
            return ()
        from receiver.celery.sending.misspelt import find_ignored_options

        return find_ignored_options(app.celery, checked)

    def add_services(self, services: Services) -> None:
        if services.has_metrics:
            from receiver.celery.beat.status import BeatMetrics

            services.add(BeatMetrics(services.database.lanes, services.settings.scope))

    def cleaner(self) -> Cleaner:
        from receiver.celery.retention.cleaner import CeleryCleaner

        return CeleryCleaner()

    async def examine(self, examination: Examination) -> None:
        from receiver.celery.beat.status import examine

        await examine(examination)

    async def dismiss(self, settings: ConsumeSettings, client: OrbitClient, lane: Lane) -> list[str]:
        from receiver.celery.beat.status import BeatStore
        from receiver.core.records.state import CALL_TIMEOUT_S

        was_vacant = await BeatStore(lane, settings.scope, budget_s=CALL_TIMEOUT_S).dismiss()
        return ["no worker is in charge of Celery's schedule"] if was_vacant else []

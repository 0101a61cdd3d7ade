"""An App's part in the core's work."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from receiver import features
from receiver.core.feature import Feature

if TYPE_CHECKING:
    from receiver.core.consume.services import Services


class Hooks(Feature):
    def app_for(self, found: object) -> object | None:
        from receiver.app.definition import App

        return found if isinstance(found, App) else None

    def add_services(self, services: Services) -> None:
        from receiver.app.metrics import WaitingTasks
        from receiver.outbox.service import RelayService

        app: Any = features.app_for(services.settings.handler)
        services.add(WaitingTasks(services.client, app))
        if app is not None:
            services.monitor.service(RelayService).is_awaited = app.needs_row_at_once

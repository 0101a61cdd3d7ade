"""An embedded Orbit's part in the core's work."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from orbit.runtime.variables import VARIABLES
from receiver.core.feature import Feature

if TYPE_CHECKING:
    from collections.abc import Mapping

    from receiver.core.consume.services import Services


class Hooks(Feature):
    def may_start_orbit(self, variables: Mapping[str, str]) -> bool:
        from receiver.django.installed import has_embedded_app
        from receiver.embedded.access import may_be_embedded

        return may_be_embedded(variables, asked_for=has_embedded_app())

    def start_orbit(self, context: Any) -> Mapping[str, str] | None:
        from receiver.embedded.access import variables_for_node
        from receiver.embedded.commands import start_node

        return None if (started := start_node(context)) is None else variables_for_node(*started, VARIABLES)

    def add_services(self, services: Services) -> None:
        if services.settings.embedded and services.has_metrics:
            from receiver.embedded.node_client import EmbeddedNodeClient

            services.add(EmbeddedNodeClient(services.settings))

    def migrate(self, *, check: bool) -> None:
        from receiver.core.command.run import print_stderr
        from receiver.embedded import install

        if install.read_embedded_queue_id(VARIABLES) is not None:
            install.migrate(VARIABLES, check=check)
            print_stderr("the tables of the embedded Orbit are up to date")

"""Start the node of an embedded Orbit for the duration of a command."""

from __future__ import annotations

from functools import cache
from typing import Final

import click

from orbit.runtime import advice
from orbit.runtime.logs import configured_level, log_info_as_debug
from orbit.runtime.process.lifetime import received
from orbit.runtime.settings import SettingsError
from orbit.runtime.variables import VARIABLES
from receiver.core.command.orbit_access import LONG_RUNNING_COMMANDS
from receiver.core.config.connections import count_node_connections, load_max_connections
from receiver.django.installed import has_embedded_app
from receiver.embedded.access import is_embedded
from receiver.embedded.child import GivenUp
from receiver.embedded.node import EmbeddedNode

_CONNECTION_LOGGERS: Final = ("orbit.sdk.events.consumer", "orbit.sdk.runner.link")
"""These loggers report each connection to Orbit at the level INFO. With an embedded Orbit, that is only noise."""


@cache
def start_node(context: click.Context) -> tuple[EmbeddedNode, str] | None:
    """Start the node, and return it with the id of its queue. Return None if Orbit is separate.

    Each command has one `context`, so the cache makes this happen once for each command.
    """
    if not is_embedded(VARIABLES, asked_for=has_embedded_app()):
        return None
    # From now on, error messages do not send the user to Orbit's URL, credential or operator, because there is none.
    advice.embedded = True
    is_long_running = context.command.name in LONG_RUNNING_COMMANDS
    level = configured_level() if is_long_running else "WARNING"
    log_info_as_debug(*_CONNECTION_LOGGERS)
    node = EmbeddedNode(VARIABLES, background=is_long_running, log_level=level, connections=_node_connection_limit())
    context.find_root().call_on_close(node.stop)
    try:
        return node, node.start(give_up=received)
    except GivenUp:
        raise SystemExit(0) from None  # a signal has stopped the command while the node was starting


def _node_connection_limit() -> int:
    try:
        return count_node_connections(load_max_connections(VARIABLES))
    except SettingsError:
        # Use the default. The commands that need this setting report the error themselves, and `receiver doctor` must
        # get its node in order to list all problems.
        return count_node_connections(None)

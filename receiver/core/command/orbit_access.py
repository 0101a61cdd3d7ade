"""Give a command the address and the token of Orbit, and start an embedded Orbit for it if necessary.

An embedded Orbit has no permanent server. So each command that needs it starts its own node at the first use, and stops
it when the command ends.
"""

from __future__ import annotations

import asyncio
import os
from functools import cache
from typing import TYPE_CHECKING, Final

import click

from orbit.runtime import advice
from orbit.runtime.logs import configured_level, log_info_as_debug
from orbit.runtime.process.lifetime import received
from orbit.runtime.settings import SettingsError
from receiver.core.settings import count_node_connections, load_max_connections
from receiver.django.installed import has_embedded_app
from receiver.embedded.access import is_embedded, variables_for_node
from receiver.embedded.child import GivenUp
from receiver.embedded.node import EmbeddedNode

if TYPE_CHECKING:
    from collections.abc import Mapping

LONG_RUNNING_COMMANDS: Final = frozenset({"consume", "work", "dashboard"})
"""The commands that run until they are stopped.

Only their nodes do background work, such as expiring leases and firing schedules. The node of any other command only
answers requests, so that inspecting tasks does not change them.
"""
_CONNECTION_LOGGERS: Final = ("orbit.sdk.events.consumer", "orbit.sdk.runner.link")
"""These loggers report each connection to Orbit at the level INFO. With an embedded Orbit, that is only noise."""


def get_orbit_variables() -> Mapping[str, str]:
    """Return the environment variables. With an embedded Orbit, they include the address and token of its node.

    The first call starts the node, so it blocks, and needs a thread without an event loop. Raises EmbeddedFailed,
    DatabaseError, and the errors of wrong settings.
    """
    return _variables_for_command(click.get_current_context(silent=True))


async def get_orbit_variables_async() -> Mapping[str, str]:
    """Call `get_orbit_variables` from an event loop. If this is cancelled, the node still ends with the command."""
    return await asyncio.to_thread(_variables_for_command, click.get_current_context(silent=True))


def _variables_for_command(context: click.Context | None) -> Mapping[str, str]:
    started = None if context is None else _start_embedded_node(context)
    return os.environ if started is None else variables_for_node(*started, os.environ)


@cache
def _start_embedded_node(context: click.Context) -> tuple[EmbeddedNode, str] | None:
    """Start the node, and return it with the id of its queue. Return None if Orbit is separate.

    Each command has one `context`, so the cache makes this happen once for each command.
    """
    if not is_embedded(os.environ, asked_for=has_embedded_app()):
        return None
    # From now on, error messages do not send the user to Orbit's URL, credential or operator, because there is none.
    advice.embedded = True
    is_long_running = context.command.name in LONG_RUNNING_COMMANDS
    level = configured_level() if is_long_running else "WARNING"
    log_info_as_debug(*_CONNECTION_LOGGERS)
    node = EmbeddedNode(os.environ, background=is_long_running, log_level=level, connections=_node_connection_limit())
    context.find_root().call_on_close(node.stop)
    try:
        return node, node.start(give_up=received)
    except GivenUp:
        raise SystemExit(0) from None  # a signal has stopped the command while the node was starting


def _node_connection_limit() -> int:
    try:
        return count_node_connections(load_max_connections(os.environ))
    except SettingsError:
        # Use the default. The commands that need this setting report the error themselves, and `receiver doctor` must
        # get its node in order to list all problems.
        return count_node_connections(None)

"""Give a command the address and the token of Orbit, and start an embedded Orbit for it if necessary.

An embedded Orbit has no permanent server. So each command that needs it starts its own node at the first use, and stops
it when the command ends.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

import click

from orbit.runtime.variables import VARIABLES
from receiver import features

if TYPE_CHECKING:
    from collections.abc import Mapping

LONG_RUNNING_COMMANDS: Final = frozenset({"consume", "work", "dashboard"})
"""The commands that run until they are stopped.

Only their nodes do background work, such as expiring leases and firing schedules. The node of any other command only
answers requests, so that inspecting tasks does not change them.
"""


def get_orbit_variables() -> Mapping[str, str]:
    """Return the environment variables. With an embedded Orbit, they include the address and token of its node.

    The first call starts the node, so it blocks, and needs a thread without an event loop. Raises StartRefused,
    DatabaseError, and the errors of wrong settings.
    """
    return _variables_for_command(click.get_current_context(silent=True))


async def get_orbit_variables_async() -> Mapping[str, str]:
    """Call `get_orbit_variables` from an event loop. If this is cancelled, the node still ends with the command."""
    return await asyncio.to_thread(_variables_for_command, click.get_current_context(silent=True))


def may_start_orbit(variables: Mapping[str, str]) -> bool:
    """Whether these settings allow an embedded Orbit. Raises the errors of wrong settings."""
    return any(feature.may_start_orbit(variables) for feature in features.in_use())


def _variables_for_command(context: click.Context | None) -> Mapping[str, str]:
    started = (feature.start_orbit(context) for feature in features.in_use() if context is not None)
    return next(filter(None, started), VARIABLES)

"""The dashboard's check for resent messages, for `orbit task retry`, which gets it from the launcher."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit.mysql.errors import DatabaseError
from orbit.mysql.pool import LanePool
from orbit.protocol.http.search import FOUND_MAX
from orbit.sdk import OrbitError
from receiver.core.command.orbit_access import get_orbit_variables_async
from receiver.core.fatal_errors import explain_error
from receiver.core.handler.call import HANDLER_VARIABLE
from receiver.core.settings import SETTINGS_ERRORS, load_consume_settings
from receiver.core.setup.subscribe import with_subscription
from receiver.dashboard.resends import ResendCheck
from receiver.tracking.reader import RUN_PREFIX, TaskReader
from receiver.tracking.state import Action

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit.sdk import OrbitClient


async def find_resent(client: OrbitClient, task_ids: Sequence[str]) -> tuple[set[str], set[str]]:
    """Return the ids of those tasks whose message came again, and what could not be searched. Safe to cancel."""
    try:
        variables = dict(await get_orbit_variables_async())
        variables.pop(HANDLER_VARIABLE, None)  # or loading the settings would import the user's code
        settings = await with_subscription(load_consume_settings(variables), client)
        async with LanePool(settings.dsn, 2, name="receiver-queries") as lanes:
            reader = await TaskReader.open(settings, client, lanes)
            resends = ResendCheck(reader, Action.RETRY)
            for start in range(0, len(task_ids), FOUND_MAX):
                runs = await reader.read_runs(task_ids[start : start + FOUND_MAX])
                await resends.check([task.itself for task in await reader.tasks_from_runs(runs)])
    except (OrbitError, DatabaseError, *SETTINGS_ERRORS) as error:
        return set(), {f"the messages could not be searched: {explain_error(error)}"}
    return {ref.removeprefix(RUN_PREFIX) for ref in resends.refs}, resends.gaps

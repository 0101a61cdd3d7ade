"""What an App plugs into the relay. A plain handler needs none of it, and does not load it."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from orbit.sdk import OrbitClient
from receiver.app.detection import is_app
from receiver.core.consume.database import Database
from receiver.flows.derived_tasks import compare_derived_tasks

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from receiver.core.settings import ConsumeSettings


def blocked_rows_check(
    settings: ConsumeSettings, client: OrbitClient, database: Database
) -> Callable[[], Awaitable[int]] | None:
    """Return the function by which the relay checks whether tasks that wait for others can start.

    It needs an App as the handler: only then does a task's stored state prove that its result function has committed.
    """
    if not is_app(settings.handler):
        return None
    from receiver.flows.checks import JoinChecker

    return JoinChecker(
        database.lanes,
        settings.credentials.queue_id,
        lambda: [settings.consumer_name, *database.admission.earlier_names],
        partial(compare_derived_tasks, client, database.lanes),
    ).check_due


def awaited_tasks(settings: ConsumeSettings) -> Callable[[str], bool]:
    """Return the function that tells the relay which tasks' ids it must record at once; see `Relay`."""
    return settings.handler.needs_row_at_once if is_app(settings.handler) else lambda _: False

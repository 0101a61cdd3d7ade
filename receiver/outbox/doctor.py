"""The checks of `receiver doctor` for the outbox."""

from collections.abc import AsyncIterator
from typing import Final

from orbit.mysql.lane import Lane
from orbit.protocol.errors import ErrorCode
from orbit.sdk import HTTPError, OrbitClient, OrbitError
from receiver.core.command.check import Check, CheckState
from receiver.core.settings import ConsumeSettings
from receiver.core.setup.senders import require_submit_permission
from receiver.outbox import commits

_NO_SUBMIT_PERMISSION: Final = Check(
    CheckState.OK,
    "outbox",
    detail="not relayed, because the credential lacks the permission tasks:submit",
    advice="nothing, unless your application writes tasks there: then use a credential that also has tasks:submit",
)


async def check_outbox(lane: Lane, settings: ConsumeSettings | None) -> AsyncIterator[Check]:
    """Report how the relay learns of new tasks, or why it cannot work.

    The state is always OK, because the application perhaps does not use the outbox. `settings` is None if they are
    wrong, or if Orbit has not confirmed the subscription.
    """
    if settings is None:
        return
    reason = await commits.find_obstacle(lane, settings.allowance)
    yield Check(CheckState.OK, "relay", f"polls, because {reason}" if reason else "waits for the server's commits")
    if await _lacks_submit_permission(settings):
        yield _NO_SUBMIT_PERMISSION


async def _lacks_submit_permission(settings: ConsumeSettings) -> bool:
    try:
        async with OrbitClient(settings.url, settings.credentials) as client:
            await require_submit_permission(client)
    except OrbitError as error:
        return isinstance(error, HTTPError) and error.code == ErrorCode.PERMISSION_DENIED
    return False

"""The checks of `receiver doctor` for the outbox, and for the tables that senders write with it."""

from collections.abc import AsyncIterator
from typing import Final

from msgspec import Raw

from orbit.mysql.errors import TABLE_DENIED, DatabaseError
from orbit.mysql.lane import Lane
from orbit.protocol.errors import ErrorCode
from orbit.sdk import HTTPError, OrbitClient, OrbitError, SubmitTask
from receiver.core.command.check import Check, CheckState
from receiver.core.records.access import RowReader, if_migrated
from receiver.core.records.privileges import select_nothing
from receiver.core.records.schema import FEATURES, receiver_outbox
from receiver.core.records.state import CALL_TIMEOUT_S
from receiver.core.settings import ConsumeSettings
from receiver.outbox import commits

_OUTBOX_UNREADABLE: Final = Check(
    CheckState.OK,
    "outbox",
    detail="not relayed, because the account may not read receiver_outbox",
    advice="nothing, unless your application writes tasks there: then grant SELECT, INSERT and UPDATE on it",
)
_NO_SUBMIT_PERMISSION: Final = Check(
    CheckState.OK,
    "outbox",
    detail="not relayed, because the credential lacks the permission tasks:submit",
    advice="nothing, unless your application writes tasks there: then use a credential that also has tasks:submit",
)


async def _check_feature_tables(lane: Lane) -> AsyncIterator[Check]:
    """Report the optional features whose tables cannot be read. Their state is OK, because they may be unused."""
    for table, feature in FEATURES.items():
        if await if_migrated(RowReader(lane, {}, CALL_TIMEOUT_S).fetch(select_nothing(table.name))) is None:
            detail = f"not available, because {table.name} is missing, or the account may not read it"
            remedy = "if you need this, run `receiver migrate`, and grant SELECT, INSERT and UPDATE on the table"
            yield Check(CheckState.OK, feature, detail, remedy)


async def check_outbox(lane: Lane, settings: ConsumeSettings | None) -> AsyncIterator[Check]:
    """Report how the relay learns of new tasks, or why it cannot work.

    The state is always OK, because the application perhaps does not use the outbox. `settings` is None if they are
    wrong, or if Orbit has not confirmed the subscription.
    """
    try:
        await lane.read(lambda tx: tx.fetch(select_nothing(receiver_outbox.name)), budget_s=CALL_TIMEOUT_S)
    except DatabaseError as error:
        # An account with privileges on single tables is denied access to any other, whether or not it exists. So this
        # is reported as a missing privilege. After any other error, nothing is said about the outbox.
        if error.errno != TABLE_DENIED:
            return
        yield _OUTBOX_UNREADABLE
    else:
        if settings is not None:
            reason = await commits.find_obstacle(lane, settings.allowance)
            yield Check(
                CheckState.OK, "relay", f"polls, because {reason}" if reason else "waits for the server's commits"
            )
        async for check in _check_feature_tables(lane):
            yield check
    if settings is not None and await _lacks_submit_permission(settings):
        yield _NO_SUBMIT_PERMISSION


async def _lacks_submit_permission(settings: ConsumeSettings) -> bool:
    """Return whether the credential lacks the permission tasks:submit, by submitting an invalid task.

    Only Orbit can tell, because a credentials file says nothing about ORBIT_TOKEN. Orbit checks the permission before
    it reads the request, and then refuses a task without a handler. So nothing is stored, and the key stays free.
    """
    try:
        async with OrbitClient(settings.url, settings.credentials) as client:
            queue_id = client.credentials.queue_id
            invalid = SubmitTask(
                queue_id=queue_id, handler="", handler_version="", payload_version="", payload=Raw(b"0")
            )
            await client.submit_task("receiver-doctor", invalid)
    except OrbitError as error:
        return isinstance(error, HTTPError) and error.code == ErrorCode.PERMISSION_DENIED
    return False

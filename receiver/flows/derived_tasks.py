"""After a replay, make sure that the tasks which the handler has submitted again do not run twice.

A replay calls the handler again, which then also submits its follow-up tasks, the *derived* tasks, a second time. Their
rows in the outbox are written in the state `refused`, so that nothing sends them, and their `reason` marks them as
*unchecked*; see `receiver.core.records.outbox.replayed`.

This module compares these rows with Orbit. If Orbit has a task with the row's idempotency key, the row becomes
`submitted`, and nothing is sent. If that task has other arguments, its result could reach the wrong row, so an operator
decides; see `receiver.core.setup.lost_orders`. That is why a row is compared before its task's result is replayed. Any
other row is left to an operator too, because the first call may have sent its work under another key.

A key that the application has chosen can also belong to the task of another result, as when it has an id that now
means another row. That is a reused key; see `receiver.core.records.outbox.identity`.

Celery chords need more, because Celery generates a new id for a chord's group in each call. The members' keys are the
same, so they are not sent again, and they report to the first id. The chord with the new id would wait for ever, so it
is discarded. This hides no problem: the first chord has either sent its callback, or `receiver status` reports it as
lost once a member has finished.
"""

from __future__ import annotations

import asyncio
import re
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final

import msgspec

from orbit.protocol.errors import ErrorCode, InvalidJSON
from orbit.runtime.progress import idle, watched
from orbit.sdk import HTTPError
from orbit.sdk.http.waiting import patiently
from receiver.core.records.access import RowReader
from receiver.core.records.join_states import OPEN_JOIN_STATES, chord_join_id
from receiver.core.records.outbox.identity import RowName, is_task_of_row
from receiver.core.records.outbox.replayed import NO_PERMISSION, UNCHECKED, UNKNOWN_TO_ORBIT, is_unchecked
from receiver.core.records.outbox.rows import Outbox
from receiver.core.records.outbox.states import KEY_REUSED, NO_QUEUE, OTHER_ARGUMENTS, RowState
from receiver.core.records.outbox.transitions import (
    CHOOSE_QUEUE,
    DISCARD_SUPERSEDED,
    HOLD,
    LEAVE_TO_OPERATOR,
    MARK_SUBMITTED,
    REPLACE_REASON,
)
from receiver.core.records.state import CALL_TIMEOUT_S
from receiver.encryption.cipher import Damaged, KeyMissing
from receiver.encryption.messages import append_plaintexts
from receiver.flows.records import replayed as replayed_rows
from receiver.flows.records.joins import changes
from receiver.outbox.keys import has_same_arguments
from receiver.outbox.request import decode_request

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping, Sequence

    from orbit.mysql.pool import LanePool
    from orbit.mysql.transaction import Transaction
    from orbit.protocol.events.event import Event
    from orbit.sdk import OrbitClient, Task
    from receiver.core.records.outbox.rows import OutboxEntry

BATCH_SIZE: Final = 50
"""The number of tasks that are compared at a time. Each has its two payloads in memory."""
RETRY_FOR_S: Final = 30.0

SUPERSEDED: Final = "a replay has sent this chord again, but its members belong to the first one"

_GROUP_ID: Final = re.compile(rb'"(?:group|group_id)\\?":\s*\\?"([0-9a-f-]{36})\\?"')
"""Finds the ids of groups in a Celery message.

A member has the id in a header. An earlier task in a member's chain has it in its body, which is JSON in a string.
"""


async def compare_derived_tasks(client: OrbitClient, lanes: LanePool, *states: RowState) -> int:
    """Compare all rows that replays have written for the client's queue, including those of an interrupted replay.

    Return how many Orbit is not known to have. Besides the refused rows, this takes those in `states`.

    Raises OrbitError, NotCommitted and CommitUnconfirmed. Safe to cancel and to repeat.
    """
    unknown_count = 0
    async for page in Outbox(lanes, client.credentials.queue_id).pages(RowState.REFUSED, *states):
        unknown_count += await _compare(client, lanes, page)
    return unknown_count


async def compare_after_replay(client: OrbitClient, lanes: LanePool) -> tuple[int, int]:
    """Like `compare_derived_tasks`. Also return how many rows now wait because of their other arguments."""
    unknown_count, changed_count = await compare_derived_tasks(client, lanes, RowState.BLOCKED), 0
    async for page in Outbox(lanes, client.credentials.queue_id).pages(RowState.REFUSED):
        changed_count += sum(entry.reason == OTHER_ARGUMENTS for entry in page)
    return unknown_count, changed_count


async def compare_tasks_of(client: OrbitClient, lanes: LanePool, events: Sequence[Event]) -> int:
    """Like `compare_derived_tasks`, for the tasks whose results are about to be stored."""
    if not (keys := {event.key for event in events if event.key}):
        return 0
    return await _compare(client, lanes, await Outbox(lanes, client.credentials.queue_id).find_by_keys(*keys))


async def _compare(client: OrbitClient, lanes: LanePool, entries: Sequence[OutboxEntry]) -> int:
    unknown_count = 0
    # Only the credential of another queue can ask for that queue's tasks.
    for queue_id in (client.credentials.queue_id, NO_QUEUE):
        unchecked = [entry for entry in entries if entry.queue_id == queue_id and is_unchecked(entry.reason)]
        refused = [entry.key for entry in unchecked if entry.state == RowState.REFUSED]
        blocked = [entry.key for entry in unchecked if entry.state == RowState.BLOCKED]
        for start in range(0, len(refused), BATCH_SIZE):
            unknown_count += await _compare_batch(client, lanes, queue_id, refused[start : start + BATCH_SIZE])
        for start in range(0, len(blocked), BATCH_SIZE):
            await _compare_blocked(client, lanes, queue_id, blocked[start : start + BATCH_SIZE])
    return unknown_count


async def _compare_blocked(client: OrbitClient, lanes: LanePool, queue_id: str, keys: Sequence[str]) -> None:
    """Set aside the rows with `after` that Orbit has with other arguments. The rest are compared after their wait."""
    reader = RowReader(lanes, {"queue_id": queue_id}, CALL_TIMEOUT_S)
    rows = await reader.fetch(replayed_rows.BLOCKED_BY_AFTER, keys=list(keys))
    try:
        known = await _fetch_tasks(client, [key for (key,) in rows])
    except HTTPError as error:
        if error.code != ErrorCode.PERMISSION_DENIED:
            raise
        return
    requests = await reader.fetch(replayed_rows.REQUESTS, keys=list(known))
    own = {key: request for key, request, row_id in requests if _is_own(key, row_id, known[key])}
    if changed := {key: known[key] for key, request in own.items() if _has_other_arguments(request, known[key])}:
        await lanes.run_again(partial(_hold, queue_id, client.credentials.queue_id, changed), budget_s=CALL_TIMEOUT_S)


async def _hold(queue_id: str, own_queue_id: str, tasks: Mapping[str, Task], transaction: Transaction) -> None:
    task_ids = [task.task_id for task in tasks.values()]
    await transaction.execute(
        HOLD, {"queue_id": queue_id, "own": own_queue_id, "keys": list(tasks), "task_ids": task_ids}
    )


async def _compare_batch(client: OrbitClient, lanes: LanePool, queue_id: str, keys: Sequence[str]) -> int:
    own_queue_id, reason = client.credentials.queue_id, UNKNOWN_TO_ORBIT
    try:
        known = await _fetch_tasks(client, keys)
    except HTTPError as error:
        if error.code != ErrorCode.PERMISSION_DENIED:
            raise
        known, reason = {}, NO_PERMISSION
    unknown = [key for key in keys if key not in known]
    reader = RowReader(lanes, {"queue_id": queue_id}, CALL_TIMEOUT_S)
    requests = await reader.fetch(replayed_rows.REQUESTS, keys=list(known))
    own = {key: request for key, request, row_id in requests if _is_own(key, row_id, known[key])}
    reused = [key for key in known if key not in own]
    changed = {key: known[key] for key, request in own.items() if _has_other_arguments(request, known[key])}
    same = {key: known[key] for key in own if key not in changed}
    groups: set[str] = set()
    for key, request in own.items():
        groups |= groups_only_in(request, bytes(known[key].payload))
    if groups:
        # Discard the doubled chords before `record`. After a crash between the two, the rows are then compared again.
        await lanes.run_again(partial(discard_chords, groups), budget_s=CALL_TIMEOUT_S)

    async def record(transaction: Transaction) -> None:
        if unknown:
            await transaction.execute(
                LEAVE_TO_OPERATOR, {"queue_id": queue_id, "keys": unknown, "unchecked": UNCHECKED, "why": reason}
            )
        if reused:
            await transaction.execute(REPLACE_REASON, {"queue_id": queue_id, "keys": reused, "reason": KEY_REUSED})
        if same:
            same_rows = {"queue_id": queue_id, "keys": list(same)}
            # A row that names no queue records that its task is in ours. So MARK_SUBMITTED needs no `chosen` queue.
            await transaction.execute(CHOOSE_QUEUE, {**same_rows, "own": own_queue_id})
            await transaction.execute(
                MARK_SUBMITTED, {**same_rows, "chosen": None, "task_ids": [task.task_id for task in same.values()]}
            )
        if changed:
            await _hold(queue_id, own_queue_id, changed, transaction)

    await lanes.run_again(record, budget_s=CALL_TIMEOUT_S)
    return len(unknown) + len(reused)


async def _fetch_tasks(client: OrbitClient, keys: Sequence[str]) -> dict[str, Task]:
    tasks: dict[str, Task] = {}

    @watched("replayed tasks")
    async def find(key: str) -> None:
        for first in (await patiently(partial(client.find_tasks, key, limit=1), RETRY_FOR_S)).tasks:
            tasks[key] = await patiently(partial(client.get_task, first.task_id), RETRY_FOR_S)

    try:
        with idle():  # each lookup is watched itself
            async with asyncio.TaskGroup() as group:
                for key in keys:
                    group.create_task(find(key))
    except ExceptionGroup as errors:
        raise errors.exceptions[0] from None
    return {key: tasks[key] for key in keys if key in tasks}


def _is_own(key: str, row_id: str | None, task: Task) -> bool:
    return is_task_of_row(key, row_id, RowName.parse(task.outbox_row or None))


def _has_other_arguments(request: bytes, original: Task) -> bool:
    try:
        return not has_same_arguments(decode_request(request, original.queue_id), original)
    except (InvalidJSON, msgspec.MsgspecError):  # somebody has edited the row
        return True


def groups_only_in(replayed: bytes, original: bytes) -> set[str]:
    """Return the group ids that occur in a replayed message, but not in the original one in Orbit. No I/O.

    If the messages cannot be decrypted, only their readable parts are compared.
    """
    with suppress(KeyMissing, Damaged):
        replayed, original = append_plaintexts(replayed), append_plaintexts(original)
    return {group.decode() for group in _GROUP_ID.findall(replayed) if group not in original}


async def discard_chords(groups: Collection[str], tx: Transaction) -> None:
    """Discard the chords of these groups, if a replay has written them. Safe to cancel and to repeat."""
    for join in await changes.lock(tx, [chord_join_id(group_id) for group_id in groups]):
        row = {"key": join.key, "queue_id": join.queue_id, "reason": SUPERSEDED, "unchecked": UNCHECKED}
        if join.state in OPEN_JOIN_STATES and (await tx.execute(DISCARD_SUPERSEDED, row)).rowcount:
            await changes.close(tx, join)

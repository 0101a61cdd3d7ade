"""In a replay, find the tasks whose rows a restore has lost, and hold a *rerun* of each for an operator.

A success says which receipts its task relies on (`orbit.protocol.receipts`). They commit with the task's rows, so a
receipt is missing exactly if those are. Retention only deletes it after the result is stored. So the receipts count as
lost unless this database has stored or pruned that result, under any receiver's name.

Orbit runs no task again that has succeeded. So a rerun is a new task, whose handler sees the first one's key, and skips
the steps that still have receipts. It also repeats what the task does outside of `once`, so its row in the outbox is
written as refused. That commits before the replay stores the result, which would hide the loss from the next replay.

A task with `exactly_once` does nothing outside of `once`, so the replay calls its function at once; see
`receiver.app.repetition`. Its rerun is only held if that fails, or if there are `doubts`.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any, Final

from msgspec import UNSET

from orbit.protocol.errors import ErrorCode
from orbit.protocol.http.tasks import LABELS_MAX
from orbit.protocol.receipts import RERUN_LABEL, claimed_in
from orbit.protocol.worker.frames import Capability
from orbit.sdk import HTTPError, InvalidRequest, RecoverySafety
from orbit.sdk.http.waiting import patiently
from receiver import features
from receiver.app.repetition import repeat_attempt
from receiver.core.records import view_sql
from receiver.core.records.access import RowReader
from receiver.core.records.holds import ANY_RECEIPT
from receiver.core.records.outbox.replayed import DOUBTFUL_ARGUMENTS, rerun_reason
from receiver.core.records.outbox.rows import Outbox
from receiver.core.records.outbox.states import RowState
from receiver.core.records.outbox.transitions import DISCARD, REPLACE_REASON, WRITE_STEPS
from receiver.core.records.state import CALL_TIMEOUT_S
from receiver.core.restore.adoption import RETRY_FOR_S
from receiver.core.restore.exemptions import read_exemptions
from receiver.core.restore.lost_rows import must_wait
from receiver.outbox.keys import derive_key
from receiver.outbox.request import build_row
from receiver.receipts.doubts import Doubts
from receiver.receipts.records import histories

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit.mysql.pool import LanePool
    from orbit.mysql.transaction import Transaction
    from orbit.protocol.events.event import Event
    from orbit.sdk import OrbitClient, Task
    from orbit.sdk.runner.handlers import RegisteredHandler
    from receiver.core.settings import ConsumeSettings

_NO_RERUN: Final = "; it cannot run again, because {}, so put its rows back by hand, and discard this"


class LostRows:
    """The methods raise OrbitError, NotCommitted and CommitUnconfirmed. Safe to cancel and to repeat."""

    def __init__(self, client: OrbitClient, lanes: LanePool, settings: ConsumeSettings) -> None:
        self._client, self._lanes, self._settings = client, lanes, settings
        self._queue_id = settings.credentials.queue_id
        self._rows = RowReader(lanes, {"queue_id": self._queue_id}, CALL_TIMEOUT_S)
        self._app: Any = features.app_for(settings.handler)
        self._doubts = Doubts(client, lanes, settings)
        self._held: set[str] = set()
        """The ids of the tasks whose reruns this replay has held."""

    async def is_database_of_tasks(self) -> bool:
        """Another subscriber of the queue, with a database of its own, has never had the receipts."""
        return self._app is not None or bool(await self._rows.fetch(ANY_RECEIPT))

    async def hold(self, events: Sequence[Event], *, is_their_turn: bool, accepts_lost_rows: bool) -> int:
        """Hold a rerun for each of these results whose rows are lost, and stay so. This is a `ReplayCheck`."""
        held_before = len(self._held)
        lacking = [event for event in events if await self._lacks_receipts(event)]
        for event in await self._never_stored(lacking) if lacking else ():
            task = await self._find_task(event)
            handler = self._replay_handler(task) if is_their_turn else None
            is_doubtful = await must_wait(self._lanes, self._settings, event, accepts_lost_row=accepts_lost_rows)
            if handler and task and not is_doubtful:
                is_doubtful = await self._doubts.apply_to(task, event)
            if handler and task and not is_doubtful and await self._writes_rows_again(handler, task, event):
                await self._discard_rerun(event)
                continue
            await self._write(_rerun_of(event, task), is_doubtful=is_doubtful)
            self._held.add(event.task_id)
        return len(self._held) - held_before

    def _replay_handler(self, task: Task | None) -> RegisteredHandler | None:
        if self._app is None or task is None:
            return None
        capability = Capability(
            handler=task.handler, handler_version=task.handler_version, payload_version=task.payload_version
        )
        find = self._app.replay_handlers.get(capability)
        handler: RegisteredHandler | None = None if find is None else find(bytes(task.payload))
        return handler

    async def _writes_rows_again(self, handler: RegisteredHandler, task: Task, event: Event) -> bool:
        timeout_s = task.retry.attempt_timeout_ms / 1000
        return await repeat_attempt(
            handler, bytes(task.payload), event, labels=event.labels, dsn=self._settings.dsn, timeout_s=timeout_s
        )

    async def _discard_rerun(self, event: Event) -> None:
        """This replay or an earlier one may have held it before the result's turn."""
        values = {"queue_id": self._queue_id, "keys": [str(_key_of_rerun(event))]}
        await self._lanes.run_again(lambda tx: tx.execute(DISCARD, values), budget_s=CALL_TIMEOUT_S)
        self._held.discard(event.task_id)

    async def _lacks_receipts(self, event: Event) -> bool:
        if (claimed := claimed_in(event.text)) is None:
            return False
        ((total, of_attempt),) = await self._rows.fetch(
            histories.COUNT_WITH_ATTEMPT, task_key=claimed.task_key, attempt_id=event.attempt_id or ""
        )
        return bool(of_attempt < claimed.committed or total < claimed.committed + claimed.found)

    async def _never_stored(self, events: Sequence[Event]) -> list[Event]:
        """Call it after the receipts were read, or one that retention deletes in between would look lost."""
        names = sorted({self._settings.consumer_name, *await Outbox(self._lanes, self._queue_id).receiver_names()})
        views = await self._rows.fetch(view_sql.OUTCOMES, names=names, task_ids=[event.task_id for event in events])
        succeeded = {task_id for task_id, state, *_ in views if state == "SUCCEEDED"}
        exempt = await read_exemptions(self._lanes, self._settings.scope, names, [event.event_id for event in events])
        return [
            event
            for event in events
            if event.task_id not in succeeded
            and exempt.reason_for(event.event_id, event.occurred_at) not in {"duplicate", "pruned"}
        ]

    async def _find_task(self, event: Event) -> Task | None:
        try:
            return await patiently(partial(self._client.get_task, event.task_id), RETRY_FOR_S)
        except HTTPError as error:
            if error.code != ErrorCode.NOT_FOUND:
                raise
            return None

    async def _write(self, row: dict[str, Any], *, is_doubtful: bool) -> None:
        size = len(row["request"].encode())
        insert = WRITE_STEPS.of(
            [
                row
                | {
                    "queue_id": self._queue_id,
                    "bytes": size,
                    "state": RowState.REFUSED.value,
                    "at": None,
                    "row_id": None,
                }
            ]
        )
        reason = row["reason"] + (DOUBTFUL_ARGUMENTS if is_doubtful else "")
        current = {"queue_id": self._queue_id, "keys": [row["key"]], "reason": reason}

        async def write(transaction: Transaction) -> None:
            await transaction.execute(insert)
            await transaction.execute(REPLACE_REASON, current)  # the row can be older than the doubt, or its end

        await self._lanes.run_again(write, budget_s=CALL_TIMEOUT_S)


def _key_of_rerun(event: Event) -> str:
    return derive_key(f"rerun of {event.task_id}")


def _rerun_of(event: Event, task: Task | None) -> dict[str, Any]:
    """Return the row of a rerun. If there can be none, the row has no request, and only reports the loss."""
    key, reason = _key_of_rerun(event), rerun_reason(event.task_id)
    row = {"key": str(key), "handler": event.handler, "request": "", "sha256": "", "head_start_s": 1, "trace": None}
    if task is None:
        return row | {"reason": reason + _NO_RERUN.format("Orbit does not show it to this application")}
    try:
        built = _build_rerun(task, key)
    except InvalidRequest:
        return row | {"reason": reason + _NO_RERUN.format(f"it has {LABELS_MAX} labels, or exceeds another limit")}
    request = bytes.fromhex(built["request_hex"]).decode()
    columns = {"request": request, "sha256": built["request_sha256"], "head_start_s": built["head_start_s"]}
    return row | columns | {"reason": reason}


def _build_rerun(task: Task, key: str) -> dict[str, Any]:
    """Raises InvalidRequest."""
    return build_row(
        task.handler,
        task.payload,
        key,
        {
            "queue_id": task.queue_id,
            "version": task.handler_version,
            "payload_version": task.payload_version,
            "labels": {RERUN_LABEL: task.key or ""} | task.labels,
            "idempotent": task.recovery_safety is RecoverySafety.IDEMPOTENT,
            "priority": task.priority,
            "concurrency_key": None if task.concurrency_key is UNSET else task.concurrency_key,
            "max_attempts": task.retry.max_attempts,
            "timeout_s": task.task_timeout_ms / 1000,
            "attempt_timeout_s": task.retry.attempt_timeout_ms / 1000,
            "retry_delay_s": task.retry.initial_delay_ms / 1000,
            "retry_max_delay_s": task.retry.max_delay_ms / 1000,
        },
    )

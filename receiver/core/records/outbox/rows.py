"""Read and change the outbox for operators: which tasks are not submitted and why, and retry, discard or resubmit them.

`replayed` explains *unchecked* and *held* rows, and *changed* ones have the reason OTHER_ARGUMENTS.
"""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from datetime import datetime
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from orbit.mysql.transaction import Transaction
from receiver.core.records.access import RowReader, sql
from receiver.core.records.event_sql import SELECT_SCOPES
from receiver.core.records.outbox.order import lateness
from receiver.core.records.outbox.replayed import is_held, is_rerun, is_unchecked
from receiver.core.records.outbox.states import LEASE_S, NO_QUEUE, OTHER_ARGUMENTS, RowState, valid_time
from receiver.core.records.outbox.transitions import ACCEPT, ACCEPT_ALL, DISCARD, RESUBMIT, RETRY
from receiver.core.records.state import QUEUE_OF_EACH_RECEIVER, RECEIVED_QUEUES

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Collection, Sequence

    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.mysql.statement import Parameter, Statement

CALL_TIMEOUT_S: Final = 10.0
MAX_ROWS: Final = 1000
"""Rows are counted up to this number for each queue, and are read and changed in pages of this size."""
MAX_NAMED: Final = 20

# Texts are read as bytes, because those of an edited row need not be valid UTF-8.
ENTRY_COLUMNS: Final = ", ".join(
    name if name.endswith("_at") else f"CAST({name} AS BINARY)"
    for name in "operation_key state handler created_at task_id reason queue_id due_at chosen_queue_id".split()  # noqa: SIM905
)
_WHERE_STATE: Final = "FORCE INDEX (by_state) WHERE state = $state AND queue_id = $queue_id"
_SELECT_SAMPLE: Final = (
    "SELECT CAST(operation_key AS BINARY), created_at, due_at, CAST(reason AS BINARY) AS reason"
    f" FROM receiver_outbox {_WHERE_STATE}"
)

STATES_AND_QUEUES: Final = sql(
    "SELECT CAST(state AS BINARY), CAST(queue_id AS BINARY) FROM receiver_outbox GROUP BY state,"
    f" queue_id LIMIT {MAX_ROWS}"
)
_FIRST_ROWS: Final = f"({_SELECT_SAMPLE} ORDER BY due_at LIMIT {MAX_ROWS})"
_FIRST_ROW_OF_EACH_DAY: Final = " UNION ".join(
    f"({_SELECT_SAMPLE} AND due_at > SUBDATE(UTC_TIMESTAMP(6), {days}) ORDER BY due_at LIMIT 1)"
    for days in range(1, 10)
)
_LAST_ROW: Final = f"({_SELECT_SAMPLE} ORDER BY due_at DESC LIMIT 1)"
SAMPLE: Final = sql(
    f"SELECT created_at, due_at, reason FROM ({_FIRST_ROWS} UNION {_FIRST_ROW_OF_EACH_DAY} UNION {_LAST_ROW}) AS found"
)
"""Read enough rows of a state and queue to count them up to MAX_ROWS, and to find the one that is most overdue.

The index is ordered by `due_at`, not by age. The oldest row may have any priority, which backdates it by up to nine
days, so the first row of each of these days is read. A row whose submission has failed goes to the end of the order, so
the last row is read too.
"""
PAGE: Final = sql(
    f"SELECT {ENTRY_COLUMNS} FROM receiver_outbox {_WHERE_STATE}"
    " AND ($at IS NULL OR due_at > $at OR due_at = $at AND operation_key > $after)"
    f" AND due_at <= $before ORDER BY due_at, operation_key LIMIT {MAX_ROWS}"
)
NTH_LATEST_DUE_AT: Final = sql(
    f"SELECT due_at FROM receiver_outbox {_WHERE_STATE} ORDER BY due_at DESC LIMIT 1 OFFSET $count"
)
BY_KEYS: Final = sql(f"SELECT {ENTRY_COLUMNS} FROM receiver_outbox WHERE operation_key IN ($keys) LIMIT {MAX_ROWS}")
TASK_NAMES: Final = sql(
    "SELECT CAST(operation_key AS BINARY), CAST(handler AS BINARY),"
    " CAST(IF(JSON_VALID(request), request->>'$.labels.task', NULL) AS BINARY)"
    f" FROM receiver_outbox WHERE operation_key IN ($keys) LIMIT {MAX_ROWS}"
)
"""Celery and `django.tasks` have handlers that serve many tasks. The label `task` then says which it is."""
ANY_FOR_OTHER_QUEUE: Final = sql(
    f"SELECT 1 FROM receiver_outbox WHERE state IN ('{RowState.WAITING}', '{RowState.BLOCKED}')"
    " AND COALESCE(chosen_queue_id, queue_id) NOT IN ('', $queue_id) LIMIT 1"
)
TASKS_WITH_RESULT: Final = sql(
    "SELECT task_id FROM receiver_task_views"
    " WHERE consumer_name IN ($names) AND queue_id = $queue_id AND task_id IN ($task_ids)"
)
KEYS_WITHOUT_RESULT: Final = sql(
    "SELECT GROUP_CONCAT(CAST(o.operation_key AS BINARY) SEPARATOR ' ')"
    " FROM receiver_outbox AS o FORCE INDEX (by_state) LEFT JOIN receiver_task_views AS v FORCE INDEX (PRIMARY)"
    " ON v.consumer_name IN ($names) AND v.queue_id = $queue_id AND v.task_id = o.task_id"
    f" WHERE o.state = '{RowState.SUBMITTED}' AND o.queue_id = $of_queue AND o.due_at >= $since"
    " AND COALESCE(o.chosen_queue_id, o.queue_id) = $queue_id AND v.task_id IS NULL"
)
"""The keys of the tasks that were submitted to `$queue_id` since `$since`, and have no stored result.

The rows of a queue have either its id or NO_QUEUE in the column `queue_id`, and `$of_queue` says which of the two to
read. The keys come in the index's order, as one text, which costs the driver far less than a row for each.
"""


class OutboxEntry(NamedTuple):
    key: str
    state: str
    handler: str
    created_at: datetime
    task_id: str | None
    reason: str | None
    queue_id: str
    due_at: datetime
    chosen_queue_id: str | None

    @property
    def queue(self) -> str:
        return self.chosen_queue_id or self.queue_id


def parse_entry(columns: Sequence[Any]) -> OutboxEntry:
    key, state, handler, created_at, *rest = _decode_texts(columns)
    return OutboxEntry(key, state, handler, valid_time(created_at), *rest)


def _decode_texts(columns: Sequence[Any]) -> list[Any]:
    return [value.decode(errors="replace") if isinstance(value, bytes) else value for value in columns]


class TaskList(NamedTuple):
    """The keys of some tasks. `named` describes the first few for a message, each with its handler."""

    keys: tuple[str, ...] = ()
    named: tuple[str, ...] = ()


class OutboxSummary(NamedTuple):
    """The numbers of waiting and refused rows of the outbox, and what is known about the causes.

    - `behind_s` is by how many seconds the most overdue waiting row is late; see `Outbox._max_lateness_s`.
    - `reason` says why one of the waiting rows was not submitted.
    - `unserved` are the queues of waiting rows for which no receiver has ever started on this database.
    - `changed` are the refused tasks that Orbit has with other arguments.
    - `reruns` would write again what a restore has lost of `once`.
    """

    waiting: int = 0
    refused: int = 0
    behind_s: float = 0.0
    reason: str | None = None
    unserved: tuple[str, ...] = ()
    held: TaskList = TaskList()
    unchecked: int = 0
    changed: TaskList = TaskList()
    reruns: TaskList = TaskList()


class Outbox:
    """The outbox, for the commands and pages of one queue's receiver.

    It reports the rows of all queues, because the receiver of another queue may be down.

    The methods raise NotCommitted and CommitUnconfirmed, and are safe to cancel and to repeat.
    """

    def __init__(self, lane: Lane | LanePool, queue_id: str, *, budget_s: float = CALL_TIMEOUT_S) -> None:
        self._lane = lane
        self._queue_id = queue_id
        self._budget_s = budget_s
        self._rows = RowReader(lane, {}, budget_s)

    async def now(self) -> datetime:
        return await self._rows.now()

    async def other_queues(self) -> set[str]:
        return {row[0] for row in await self._rows.fetch(RECEIVED_QUEUES)} - {self._queue_id}

    async def receiver_queues(self) -> list[str]:
        return [queue_id for (queue_id,) in await self._rows.fetch(QUEUE_OF_EACH_RECEIVER)]

    async def summary(self) -> OutboxSummary | None:
        """Summarise the waiting and the refused rows. Return None if nobody uses the outbox.

        Both counts stop at MAX_ROWS for each queue.
        """
        if not (states_and_queues := await self._read_states_and_queues()):
            return None
        refused: list[OutboxEntry] = []
        summary, served_queues = OutboxSummary(), {NO_QUEUE, self._queue_id, *await self.other_queues()}
        for state, queue_id in states_and_queues:
            if state == RowState.REFUSED:
                refused += await self._read_page(state, queue_id)
            if state != RowState.WAITING:
                continue
            if sample := await self._fetch(SAMPLE, state=state, queue_id=queue_id):
                summary = summary._replace(
                    waiting=summary.waiting + min(len(sample), MAX_ROWS),
                    behind_s=max(summary.behind_s, await self._max_lateness_s(queue_id, sample)),
                    reason=summary.reason or next((reason for _, _, reason in sample if reason), None),
                    unserved=summary.unserved + (() if queue_id in served_queues else (queue_id,)),
                )
        return summary._replace(
            refused=len(refused),
            held=await self.describe_tasks([entry.key for entry in refused if is_held(entry.reason)]),
            reruns=await self.describe_tasks([entry.key for entry in refused if is_rerun(entry.reason)]),
            unchecked=sum(is_unchecked(entry.reason) for entry in refused),
            changed=await self.describe_tasks([entry.key for entry in refused if entry.reason == OTHER_ARGUMENTS]),
        )

    async def _max_lateness_s(self, queue_id: str, sample: Sequence[Sequence[Any]]) -> float:
        sent_at = await self._nth_latest_submission(queue_id, skipped=0) or datetime.min  # noqa: DTZ901 - the columns have no zone
        now = await self.now()
        return max(
            lateness(valid_time(created_at), valid_time(due_at), now, sent_at=sent_at, lease_s=LEASE_S)
            for created_at, due_at, _ in sample
        ).total_seconds()

    async def describe_tasks(self, keys: Sequence[str]) -> TaskList:
        rows = await self._fetch(TASK_NAMES, keys=list(keys[:MAX_NAMED]))
        names = {key: f"{key} ({handler} for {task})" if task else f"{key} ({handler})" for key, handler, task in rows}
        return TaskList(tuple(keys), tuple(names.get(key, key) for key in keys[:MAX_NAMED]))

    async def find_by_keys(self, *keys: str) -> list[OutboxEntry]:
        return [parse_entry(row) for row in await self._rows.fetch(BY_KEYS, keys=list(keys))]

    async def without_other_queues(self, entries: Sequence[OutboxEntry]) -> list[OutboxEntry]:
        """Leave out the rows about which the receiver of another queue must decide."""
        others = await self.other_queues() if entries else set()
        return [entry for entry in entries if entry.queue not in others]

    async def pages(
        self,
        *states: RowState,
        since: datetime | None = None,
        before: datetime | None = None,
        queues: Collection[str] | None = None,
    ) -> AsyncIterator[list[OutboxEntry]]:
        for state, queue_id in await self._read_states_and_queues():
            if queues is not None and queue_id not in queues:
                continue
            after = None if since is None else (since, "")
            while state in states and (page := await self._read_page(state, queue_id, after, before)):
                yield page
                if len(page) < MAX_ROWS:
                    break
                after = page[-1].due_at, page[-1].key

    async def _read_page(
        self, state: str, queue_id: str, after: tuple[datetime, str] | None = None, before: datetime | None = None
    ) -> list[OutboxEntry]:
        at, key = after or (None, "")
        position: dict[str, Any] = {"at": at, "after": key, "before": before or datetime.max}  # noqa: DTZ901
        return [parse_entry(row) for row in await self._rows.fetch(PAGE, state=state, queue_id=queue_id, **position)]

    async def retry(self, entries: Sequence[OutboxEntry], *, to_this_queue: bool = False) -> int:
        """Make refused or waiting rows due now. Return their number.

        For a task that Orbit has with other arguments, this accepts those.
        """
        changed = [entry for entry in entries if entry.reason == OTHER_ARGUMENTS]
        others = [entry for entry in entries if entry.reason != OTHER_ARGUMENTS]
        retried = await self._update(RETRY, others, chosen=self._queue_id if to_this_queue else None)
        return retried + await self._update(ACCEPT, changed)

    async def accept_other_arguments(self) -> None:
        """Accept all tasks that Orbit has with other arguments than this queue's refused rows."""
        work = partial(Transaction.execute, statement=ACCEPT_ALL, parameters={"queue_id": self._queue_id})
        await self._lane.run(work, budget_s=CALL_TIMEOUT_S)

    async def discard(self, entries: Sequence[OutboxEntry]) -> int:
        return await self._update(DISCARD, entries)

    async def resubmit(self) -> int:
        """Let this queue's submitted rows wait again if their tasks have no stored result. Return their number.

        This is for a restore of Orbit's database, which may have lost tasks. Orbit recognises those that it still has.
        """
        count = 0
        async for entries in self.pages_without_result():
            count += await self._update(RESUBMIT, entries)
        return count

    async def pages_without_result(
        self, since: datetime | None = None, *, before: datetime | None = None
    ) -> AsyncIterator[list[OutboxEntry]]:
        """Return pages of this queue's rows that were submitted by now or `before`, and have no stored result."""
        # The relay submits more rows meanwhile, so without a fixed end, the pages might never run out.
        async for _, entries in self._submitted_pages(before or await self.now(), since):
            yield entries

    async def sample_without_result(self, since: datetime | None, most: int) -> list[OutboxEntry]:
        """Return about `most` evenly spaced rows of `pages_without_result`. `since` is from `start_of_latest`."""
        parameters: dict[str, Any] = {"names": await self.receiver_names() or [""], "since": since or datetime.min}  # noqa: DTZ901
        sample = []
        for row_queue_id in (self._queue_id, NO_QUEUE):
            ((text,),) = await self._fetch(
                KEYS_WITHOUT_RESULT, queue_id=self._queue_id, of_queue=row_queue_id, **parameters
            )
            keys = [key for key in (text or "").split() if key.isascii()]
            stride = 1 + len(keys) // most
            entries = await self.find_by_keys(*keys[::-stride])  # backwards, so that the newest row is among them
            sample += [
                entry for entry in entries if entry.queue_id == row_queue_id and entry.state == RowState.SUBMITTED
            ]
        return sample

    async def start_of_latest(self, count: int) -> datetime | None:
        """Return the time after which the last `count` rows were submitted, or None if there are not more than that.

        Rows that name this queue and rows that name none are counted apart, and the later time is returned.
        """
        times = [await self._nth_latest_submission(queue_id, count) for queue_id in (self._queue_id, NO_QUEUE)]
        return max(filter(None, times), default=None)

    async def _nth_latest_submission(self, queue_id: str, skipped: int) -> datetime | None:
        state = RowState.SUBMITTED.value
        rows = await self._rows.fetch(NTH_LATEST_DUE_AT, state=state, queue_id=queue_id, count=skipped)
        return valid_time(rows[0][0]) if rows else None

    async def prunable_pages(self, before: datetime) -> AsyncIterator[list[OutboxEntry]]:
        async for with_result, _ in self._submitted_pages(before):
            yield with_result
        async for page in self.pages(RowState.DISCARDED, before=before):
            yield await self.without_other_queues(page)

    async def _submitted_pages(
        self, before: datetime, since: datetime | None = None
    ) -> AsyncIterator[tuple[list[OutboxEntry], list[OutboxEntry]]]:
        """Yield this queue's submitted rows page by page, as two lists: with a stored result, and without."""
        names = await self.receiver_names()
        async for page in self.pages(RowState.SUBMITTED, since=since, before=before, queues=(self._queue_id, NO_QUEUE)):
            own_entries = [entry for entry in page if entry.queue == self._queue_id]
            task_ids = [entry.task_id for entry in own_entries]
            rows = await self._rows.fetch(TASKS_WITH_RESULT, names=names, queue_id=self._queue_id, task_ids=task_ids)
            ids_with_result = {task_id for (task_id,) in rows}
            with_result = [entry for entry in own_entries if entry.task_id in ids_with_result]
            without_result = [entry for entry in own_entries if entry.task_id not in ids_with_result]
            yield with_result, without_result

    async def receiver_names(self) -> list[str]:
        return [name for name, queue_id in await self._rows.fetch(SELECT_SCOPES) if queue_id == self._queue_id]

    async def _read_states_and_queues(self) -> list[list[str]]:
        return await self._fetch(STATES_AND_QUEUES)

    async def _fetch(self, statement: Statement, **parameters: Parameter) -> list[list[Any]]:
        return [_decode_texts(row) for row in await self._rows.fetch(statement, **parameters)]

    async def _update(self, statement: Statement, entries: Sequence[OutboxEntry], **extra_parameters: Parameter) -> int:
        count = 0
        for queue_id in {entry.queue_id for entry in entries}:
            values = {
                "queue_id": queue_id,
                "keys": [entry.key for entry in entries if entry.queue_id == queue_id],
                **extra_parameters,
            }
            work = partial(Transaction.execute, statement=statement, parameters=values)
            count += (await self._lane.run(work, budget_s=CALL_TIMEOUT_S)).rowcount
        return count

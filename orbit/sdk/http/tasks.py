"""Submit and read tasks: calls that come at the same time share a request.

A single call has a request of its own, without any delay. While it is under way, further calls wait for each other and
go together in the next request. Each gets its own answer or exception, as if it had been sent alone.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, TypeAlias, TypeVar

from msgspec import UNSET, Raw, Struct, UnsetType, structs
from msgspec.structs import asdict

from orbit import tracing
from orbit.protocol.errors import ErrorCode, InvalidValue
from orbit.protocol.http.batch import (
    READ_MAX,
    SUBMIT_MAX,
    ReadTasks,
    ReadVerdicts,
    SubmitEntry,
    SubmitVerdict,
    SubmitVerdicts,
    TaskSubmitted,
)
from orbit.protocol.http.causes import TaskCauses
from orbit.protocol.http.tasks import (
    CancelTask,
    ErrorBody,
    RecoverySafety,
    SubmitTask,
    Task,
    TaskAccepted,
    TaskPage,
    to_json,
)
from orbit.protocol.json.typed import typed_time
from orbit.protocol.limits import Limits
from orbit.protocol.trace import TraceContext
from orbit.runtime.batched_calls import BatchedCalls, own_copy
from orbit.sdk.errors import HTTPError, InvalidRequest, InvalidResponse, OrbitError, TransportError
from orbit.sdk.http.transport import CONNECTIONS, HTTP, check_operation_key

_UNREADABLE: Final = frozenset({ErrorCode.INVALID_ARGUMENT, ErrorCode.PAYLOAD_TOO_LARGE})

_log = logging.getLogger(__name__)

T = TypeVar("T")
SubmitResult: TypeAlias = TaskSubmitted | OrbitError
"""The result of one task of `OrbitClient.submit_many`."""
Keyed: TypeAlias = tuple[str, SubmitTask] | tuple[str, SubmitTask, TraceContext | None]
"""An operation key and its task. A task that has waited in an outbox also has the trace in which it was made."""


@dataclass(frozen=True, slots=True)
class _Entry:
    """A task to submit, as JSON, and the context of the span that submits it."""

    operation_key: str
    content: Raw
    payload: Raw
    size: int
    trace: TraceContext | None


class TaskCalls:
    """The calls for tasks over one HTTP pool. `OrbitClient` describes what they do and raise."""

    def __init__(self, http: HTTP, limits: Limits) -> None:
        self._http = http
        # A request for several tasks is not larger than one for a single task may be. So if a proxy has a limit, it
        # does not refuse calls that it would accept one by one.
        self._size_bytes = limits.request_body_bytes
        self._warned = False
        self._submits = BatchedCalls(self._submit_batch, calls=SUBMIT_MAX, size_bytes=self._size_bytes)
        self._reads = BatchedCalls(self._read_batch, calls=READ_MAX)

    def warn_of_single_attempt(self, task: SubmitTask) -> None:
        """Log once that an idempotent task will not be retried."""
        if task.recovery_safety == RecoverySafety.IDEMPOTENT and task.retry.max_attempts == 1 and not self._warned:
            self._warned = True
            _log.warning("idempotent=True retries nothing with max_attempts=1; raise max_attempts")

    async def submit(self, operation_key: str, task: SubmitTask) -> TaskAccepted:
        """Submit one task."""
        entry = self._entry(operation_key, task)
        accepted = await self._submits.call(entry, entry.size)
        return await self._submit_alone(entry) if accepted is None else accepted

    async def get(self, task_id: str) -> Task:
        """Read one task. The id must be valid."""
        task = await self._reads.call(task_id)
        return await self._get_alone(task_id) if task is None else task

    async def cancel(self, task_id: str, *, only_unstarted: bool = False) -> Task:
        """Cancel one task. The id must be valid."""
        return await self._http.call(
            "POST", f"/v1/tasks/{task_id}/cancel", Task, body=CancelTask(only_unstarted=only_unstarted)
        )

    async def page(self, query: Mapping[str, str]) -> TaskPage:
        """Read one page of a list of tasks."""
        return await self._http.call("GET", "/v1/tasks", TaskPage, query=query)

    async def causes(self) -> TaskCauses:
        """Read the numbers of tasks by cause."""
        return await self._http.call("GET", "/v1/task-causes", TaskCauses)

    async def submit_many(self, tasks: Iterable[Keyed]) -> list[SubmitResult]:
        """Submit tasks with few requests, one after the other."""
        results: list[SubmitResult] = []
        connected = True
        for part in self._parts(tasks):
            entries = [entry for entry in part if isinstance(entry, _Entry)]
            answers: list[SubmitResult] = []
            while len(answers) < len(entries):
                rest = entries[len(answers) :]
                if connected:
                    answers += await self._submit_some(rest)
                    connected = not any(isinstance(answer, TransportError) for answer in answers)
                else:
                    answers += (TransportError("an earlier request failed", outcome_unknown=False) for _ in rest)
            found = iter(answers)
            results += (next(found) if isinstance(entry, _Entry) else entry for entry in part)
        return results

    async def close(self) -> None:
        """Wait for the end of shared requests. Close the HTTP pool first, so that they end."""
        await self._submits.drained()
        await self._reads.drained()

    def _entry(self, operation_key: str, task: SubmitTask, trace: TraceContext | None = None) -> _Entry:
        for name, time in (("latest_start_at", task.latest_start_at), ("not_before", task.not_before)):
            if time is not UNSET:
                try:
                    task = structs.replace(task, **{name: typed_time(time, name)})
                except InvalidValue as error:
                    raise InvalidRequest(str(error)) from None
        content = to_json(task)
        if len(content) > self._size_bytes:
            raise InvalidRequest(f"task: is larger than {self._size_bytes} bytes")
        key = check_operation_key(operation_key)
        size = len(content) + len(key) + len('{"operation_key":"","task":},')
        trace = trace or tracing.current()
        if trace is not None:
            size += len(trace.text) + len(',"traceparent":"","tracestate":""')
        return _Entry(key, Raw(content), task.payload, size, trace)

    def _parts(self, tasks: Iterable[Keyed]) -> Iterator[list[_Entry | InvalidRequest]]:
        """Divide tasks into requests. An invalid task is not sent, but keeps its place."""
        part: list[_Entry | InvalidRequest] = []
        total = 0
        for keyed in tasks:
            entry: _Entry | InvalidRequest
            try:
                entry = self._entry(*keyed)
                size = entry.size
            except InvalidRequest as error:
                entry, size = error, 0
            if part and (len(part) == SUBMIT_MAX or total + size > self._size_bytes):
                yield part
                part, total = [], 0
            part.append(entry)
            total += size
        if part:
            yield part

    async def _submit_some(self, entries: Sequence[_Entry]) -> Sequence[SubmitResult]:
        """Submit these tasks, or the first few of them if they must be sent one by one."""
        try:
            answers = await self._submit_together(entries)
        except OrbitError as error:
            return [own_copy(error) for _ in entries]
        return await asyncio.gather(*map(self._result, entries[:CONNECTIONS])) if answers is None else answers

    async def _result(self, entry: _Entry) -> SubmitResult:
        try:
            accepted = await self._submit_alone(entry)
        except OrbitError as error:
            return error
        return TaskSubmitted(task=accepted.task, created=accepted.created)

    async def _submit_batch(self, entries: Sequence[_Entry]) -> Sequence[TaskAccepted | OrbitError | None]:
        """Submit the tasks of several callers. None stands for a task that its caller must submit alone."""
        if len(entries) == 1:
            return [await self._submit_alone(entries[0])]
        answers = await self._submit_together(entries)
        if answers is None:
            return [None] * len(entries)
        return [
            answer if isinstance(answer, OrbitError) else _accepted(answer, entry)
            for answer, entry in zip(answers, entries, strict=True)
        ]

    async def _submit_together(self, entries: Sequence[_Entry]) -> Sequence[SubmitResult] | None:
        """Submit tasks with one request. Return None if they must be submitted one by one."""
        body = Raw(to_json({"tasks": list(map(_keyed, entries))}))
        answer = await self._batch("/v1/tasks/batch/submit", SubmitVerdicts, body)
        if answer is None:
            return None
        if len(answer.verdicts) != len(entries):
            raise InvalidResponse("the answer does not have one verdict for each task")
        return list(map(_submitted, answer.verdicts, entries))

    async def _read_batch(self, task_ids: Sequence[str]) -> Sequence[Task | HTTPError | None]:
        if len(task_ids) == 1:
            return [await self._get_alone(task_ids[0])]
        answer = await self._batch("/v1/tasks/batch/read", ReadVerdicts, ReadTasks(task_ids=list(task_ids)))
        if answer is None:
            return [None] * len(task_ids)
        if not 1 <= len(answer.verdicts) <= len(task_ids):
            raise InvalidResponse("the answer does not have a verdict for the first task, or too many")
        return [_either(verdict.task, verdict.error) for verdict in answer.verdicts]

    async def _batch(self, path: str, response: type[T], body: Struct | Raw) -> T | None:
        """Send a request for many tasks. Return None if they must be sent one by one: nothing was done then.

        Orbit refuses the whole request if it is not strict JSON, which can be the fault of one payload.
        """
        try:
            return await self._http.call("POST", path, response, body=body, batch=True)
        except HTTPError as error:
            if error.code not in _UNREADABLE:
                raise
        return None

    async def _submit_alone(self, entry: _Entry) -> TaskAccepted:
        return await self._http.call(
            "POST",
            "/v1/tasks",
            TaskAccepted,
            body=entry.content,
            operation_key=entry.operation_key,
            trace=entry.trace,
        )

    async def _get_alone(self, task_id: str) -> Task:
        return await self._http.call("GET", f"/v1/tasks/{task_id}", Task)


def _keyed(entry: _Entry) -> SubmitEntry:
    trace = {} if entry.trace is None else entry.trace.to_members()
    return SubmitEntry(operation_key=entry.operation_key, task=entry.content, **trace)


def _accepted(submitted: TaskSubmitted, entry: _Entry) -> TaskAccepted | None:
    """Return what a request for this task alone would have returned, or None if this is not known.

    A new task has exactly the payload that was sent. One from an earlier call may have another text, and a result.
    """
    if not submitted.created:
        return None
    payload = Raw(bytes(entry.payload).strip())  # whitespace around it is not part of it
    return TaskAccepted(task=Task(**asdict(submitted.task), payload=payload), created=True)


def _submitted(verdict: SubmitVerdict, entry: _Entry) -> SubmitResult:
    answer = _either(verdict.accepted, verdict.error)
    if isinstance(answer, HTTPError):
        answer.earlier = verdict.earlier or None
        answer.operation_key = entry.operation_key
    return answer


def _either(answer: T | UnsetType, error: ErrorBody | UnsetType) -> T | HTTPError:
    if error is not UNSET:
        refused = HTTPError.of_code(error.code, error.request_id, error.message)
        refused.removed = error.removed or None
        return refused
    if answer is UNSET:
        raise InvalidResponse("a verdict has neither an answer nor an error")
    return answer

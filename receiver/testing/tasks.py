"""Test helpers that run an application's tasks without Orbit: `run_tasks_sync(app)`.

They take the tasks that the application has committed into the outbox, run each as a worker would, and store its result
as a receiver would.
"""

from __future__ import annotations

import asyncio
import time
from contextlib import AsyncExitStack
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import msgspec

from orbit.mysql.dsn import DSN
from orbit.mysql.lane import Lane
from orbit.mysql.transaction import Transaction
from orbit.protocol.celery import PAYLOAD_VERSION as CELERY_PAYLOAD_VERSION
from orbit.protocol.http.tasks import RecoverySafety
from orbit.protocol.json import strict
from orbit.protocol.json.values import new_id
from orbit.protocol.limits import Limits
from orbit.protocol.worker.attempt import Outcome
from orbit.protocol.worker.frames import Capability
from orbit.sdk import SubmitTask, TaskContext
from orbit.sdk.greenlets import separate_loops
from orbit.sdk.runner.call import Call
from orbit.sdk.runner.current import RunningAttempt
from orbit.sdk.runner.outcome import Withdrew, judge
from orbit.sdk.runner.threads import Threads
from receiver.app.encrypted import decrypt_payload
from receiver.app.gate import gate_of
from receiver.app.once import TASK_DSN
from receiver.app.retries import DeclaredFailure
from receiver.app.revoked import RevocationReader
from receiver.core.inbox.store import STORE_TIMEOUT_S
from receiver.core.records.access import RowReader, sql
from receiver.core.records.outbox.transitions import MARK_SUBMITTED
from receiver.django.config import get_test_dsn, get_test_dsn_async, query_test_database
from receiver.django.installed import receiver_name
from receiver.encryption.messages import decrypt_message
from receiver.features import as_handler
from receiver.flows.checks import JoinChecker
from receiver.outbox.records.revocations import REVOKED
from receiver.outbox.records.testing import WAITING, WITH_AFTER, WRITTEN
from receiver.outbox.request import decode_request
from receiver.testing.results import QUEUE_ID, apply, make_event

if TYPE_CHECKING:
    from orbit.protocol.events.event import Event
    from orbit.sdk import SubmitTask
    from orbit.sdk.runner.handlers import RegisteredHandler
    from orbit.sdk.runner.outcome import Report
    from receiver.app.definition import App

_LIMITS: Final = Limits()


class Submitted(NamedTuple):
    """A task in the outbox.

    `key` is its idempotency key, and `handler` is the task's name, not a result handler. `payload` is decrypted. `task`
    is the whole request as it is stored, with its options.
    """

    key: str
    handler: str
    payload: Any
    task: SubmitTask


class TaskFailed(Exception):
    """A task has not succeeded, and there is no exception of the task's own to raise in the test."""


class _WaitingTask(NamedTuple):
    """A row of the outbox. `queue_id` is empty if the application has named no queue."""

    key: str
    queue_id: str
    task: SubmitTask


async def run_tasks(
    app: App,
    *,
    dsn: str | None = None,
    name: str | None = None,
    raise_errors: bool = True,
    timeout_s: float = STORE_TIMEOUT_S,
) -> list[Event]:
    """Run the tasks that wait in the outbox, one by one, and store each result as `apply` does. Return the results.

    `app` can be a Celery app. Tasks that these submit run too. Delays are not waited for, but a new task with a delay
    is left for the next call, so that a task that submits itself again comes to an end. `timeout_s` is the time for
    storing one result.

    A task's exception is raised here. With `raise_errors=False`, the task gets its further attempts at once instead,
    and ends as it would in Orbit, so that `on_failure` is called. The default of `dsn` is Django's test database or
    Celery's `receiver_database_url`, and never the environment's. Safe to cancel, but a task's thread goes on.
    """
    separate_loops()
    app = as_handler(app)
    app.discover()
    dsn = dsn or _dsn_in_celery(app) or await get_test_dsn_async()
    events: list[Event] = []
    database = DSN.parse(dsn, source="dsn")
    async with AsyncExitStack() as stack:
        stack.callback(TASK_DSN.reset, TASK_DSN.set(database))
        lane = await stack.enter_async_context(Lane(database, name="receiver-testing"))
        # Each round runs the tasks that the previous one has submitted. Only the first round, in which `events` is
        # still empty, includes tasks with a delay.
        while tasks := await _read_waiting_tasks(lane, name or receiver_name(), delayed=not events):
            for key, queue_id, task in tasks:
                handler = _find_handler(app, task)
                task_id = new_id()
                # Mark the row as submitted, as the relay does. A row without a queue gets one, because its result can
                # only be found with that.
                chosen_queue_id = None if queue_id else QUEUE_ID
                values = {"queue_id": queue_id, "keys": [key], "task_ids": [task_id], "chosen": chosen_queue_id}
                mark = partial(Transaction.execute, statement=MARK_SUBMITTED, parameters=values)
                await lane.run(mark, budget_s=STORE_TIMEOUT_S)
                if await _is_revoked(app, RevocationReader(lane, queue_id or QUEUE_ID), task, key):
                    outcome_fields: dict[str, object] = {"state": "CANCELLED", "error_code": REVOKED}
                else:
                    outcome_fields = await _run_with_retries(handler, task, key, task_id, raise_errors=raise_errors)
                task_fields = {"key": key, "handler": task.handler, "labels": task.labels or None}
                event = make_event(task_id=task_id, queue_id=queue_id or QUEUE_ID, **task_fields, **outcome_fields)  # type: ignore[arg-type]
                events.append(event)
                await apply(app, event, dsn=dsn, name=name or receiver_name(), timeout_s=timeout_s)
    return events


def _dsn_in_celery(app: App) -> str | None:
    if app.celery is None:
        return None
    from receiver.celery.database import dsn_from_settings

    return dsn_from_settings(app.celery)


async def _is_revoked(app: App, revoked: RevocationReader, task: SubmitTask, key: str) -> bool:
    payload = strict.parse(bytes(task.payload), max_bytes=_LIMITS.payload_bytes)
    lookup = gate_of(app).lookup_for(key, task.payload_version, payload)
    return lookup is not None and await revoked.find(lookup) is not None


def run_tasks_sync(
    app: App,
    *,
    dsn: str | None = None,
    name: str | None = None,
    raise_errors: bool = True,
    timeout_s: float = STORE_TIMEOUT_S,
) -> list[Event]:
    """`run_tasks` for a test that is not async."""
    app = as_handler(app)
    app.discover()  # here, because an import may use Django's ORM
    dsn = dsn or _dsn_in_celery(app) or get_test_dsn()
    return asyncio.run(run_tasks(app, dsn=dsn, name=name, raise_errors=raise_errors, timeout_s=timeout_s))


async def _read_waiting_tasks(lane: Lane, name: str, *, delayed: bool) -> list[_WaitingTask]:
    """Return the tasks that can run, by priority and age.

    Tasks with `after=` are released first, if the tasks that they wait for have finished. Tasks with a delay are only
    included with `delayed`. A test waits for no delay, so a delay does not change the order.
    """
    for key, queue_id in await RowReader(lane, {}, STORE_TIMEOUT_S).fetch(sql(WITH_AFTER)):
        await JoinChecker(lane, queue_id or QUEUE_ID, lambda: [name]).check(key, queue_id)
    rows = await RowReader(lane, {}, STORE_TIMEOUT_S).fetch(sql(WAITING))
    waiting = [
        _WaitingTask(key, queue_id, decode_request(request, queue_id or QUEUE_ID)) for key, request, queue_id in rows
    ]
    waiting.sort(key=lambda row: -row.task.priority)
    return [row for row in waiting if delayed or not (row.task.delay_ms or row.task.not_before)]


def _find_handler(app: App, task: SubmitTask) -> RegisteredHandler:
    version, payload_version = task.handler_version, task.payload_version
    wanted = Capability(handler=task.handler, handler_version=version, payload_version=payload_version)
    if wanted not in app.handlers:
        raise TaskFailed(f"the app has no task {task.handler} with the versions {version} and {payload_version}")
    return app.handlers[wanted]


async def _run_with_retries(
    handler: RegisteredHandler, task: SubmitTask, key: str, task_id: str, *, raise_errors: bool
) -> dict[str, object]:
    """Run a task with its retries, and return the arguments of `make_event` that describe its outcome.

    This imitates Orbit's rules for retries, and a test checks that the two agree.
    """
    uncertain, max_attempts = False, task.retry.max_attempts
    for number in range(1, max_attempts + 1):
        context = TaskContext(
            task_id=task_id,
            attempt_id=new_id(),
            attempt_number=number,
            max_attempts=max_attempts,
            deadline=time.monotonic() + task.retry.attempt_timeout_ms / 1000,
            effect_uncertain=uncertain,
            concurrency_key=task.concurrency_key or None,
            key=key,
            labels=task.labels or {},
        )
        report, errors = await _run_attempt(handler, task, context)
        result = None if report.result is None else msgspec.Raw(report.result.encode())
        if report.outcome is Outcome.SUCCEEDED:
            return {"result": result, "attempt_id": context.attempt_id}
        if report.outcome is Outcome.CANCELLED and not uncertain:
            return {"state": "CANCELLED", "error_code": report.error_code, "result": result}
        if raise_errors:
            if errors and isinstance(errors[0], Exception):  # any other would end the test run
                # DeclaredFailure wraps an exception that the task's `retry_on` names. The test gets the original.
                raise errors[0].error if isinstance(errors[0], DeclaredFailure) else errors[0]
            raise TaskFailed(f"{task.handler} ended with {report.error_code}: {report.result}")
        # An attempt with an unknown outcome may have done a part of its work.
        unknown = report.outcome is Outcome.UNKNOWN
        uncertain = uncertain or unknown
        if not (task.recovery_safety is RecoverySafety.IDEMPOTENT if unknown else report.retryable):
            break
    if uncertain:
        return {"state": "NEEDS_REVIEW", "error_code": report.error_code, "effect_uncertain": True}
    return {"state": "FAILED", "error_code": report.error_code, "result": result}


async def _run_attempt(
    handler: RegisteredHandler, task: SubmitTask, context: TaskContext
) -> tuple[Report, list[BaseException]]:
    """Call the function as a worker does. Return its report, and its exception if it has raised one."""
    ended, threads = asyncio.Event(), Threads(1)
    errors: list[BaseException] = []
    payload = strict.parse(bytes(task.payload), max_bytes=_LIMITS.payload_bytes)
    attempt = RunningAttempt(handler, payload, context, task.queue_id)
    try:
        # Creating the Call starts the function.
        call = Call(
            handler,
            payload,
            context,
            threads=threads,
            limits=_LIMITS,
            ended=ended.set,
            on_error=errors.append,
            attempt=attempt,
        )
        await ended.wait()
    finally:
        threads.close()
    # With `asks`, a worker would ask Orbit to cancel the task. Here, that request counts as granted. The None says that
    # nobody has told the attempt to stop.
    return judge(call.outcome, None, asked=isinstance(call.outcome, Withdrew) and call.outcome.asks), errors


async def submitted(*, dsn: str | None = None) -> list[Submitted]:
    """Return the tasks that handlers and your application have committed into the outbox, oldest first.

    The only default of `dsn` is Django's test database. Safe to cancel.
    """
    async with Lane(DSN.parse(dsn or await get_test_dsn_async(), source="dsn"), name="receiver-testing") as lane:
        return [_submitted_from_row(*row) for row in await RowReader(lane, {}, STORE_TIMEOUT_S).fetch(sql(WRITTEN))]


def submitted_sync(*, dsn: str | None = None) -> list[Submitted]:
    """`submitted` for a test that is not async. With Django, it also sees the tasks in a TestCase's transaction."""
    if dsn is None:
        return [_submitted_from_row(*row) for row in query_test_database(WRITTEN)]
    return asyncio.run(submitted(dsn=dsn))


def _submitted_from_row(key: str, request: str, queue_id: str) -> Submitted:
    task = decode_request(request, queue_id)
    payload = bytes(task.payload)
    if task.payload_version == CELERY_PAYLOAD_VERSION:
        return Submitted(key, task.handler, decrypt_message(msgspec.json.decode(payload)), task)
    return Submitted(key, task.handler, msgspec.json.decode(decrypt_payload(task.handler_version, payload)), task)

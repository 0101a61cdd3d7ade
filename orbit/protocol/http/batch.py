"""Requests for many tasks at once. The answer has one verdict for each task, in the order of the request.

The structs describe a valid request. Orbit checks each entry by itself, so that an invalid one is refused alone.
"""

from __future__ import annotations

from typing import Annotated, Final

from msgspec import UNSET, Meta, Raw, Struct, UnsetType

from orbit.protocol.http.tasks import END, ErrorBody, Id, SubmitTask, Task, TaskOutline, Time

SUBMIT_MAX: Final = 500
READ_MAX: Final = 200

OperationKey = Annotated[str, Meta(pattern="^[!-~]+" + END, min_length=1, max_length=128)]


class KeyedTask(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A task to submit and its operation key.

    `traceparent` and `tracestate` are the headers of the W3C recommendation Trace Context, for this task.
    """

    operation_key: OperationKey
    task: SubmitTask
    traceparent: str | UnsetType = UNSET
    tracestate: str | UnsetType = UNSET


class SubmitTasks(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """POST /v1/tasks/batch/submit."""

    tasks: Annotated[list[KeyedTask], Meta(min_length=1, max_length=SUBMIT_MAX)]


class SubmitEntries(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """SubmitTasks with entries that are not checked yet."""

    tasks: Annotated[list[Raw], Meta(min_length=1, max_length=SUBMIT_MAX)]


class SubmitEntry(Struct, frozen=True, gc=False, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """KeyedTask with a task that is not checked yet."""

    operation_key: OperationKey
    task: Raw
    traceparent: str | UnsetType = UNSET
    tracestate: str | UnsetType = UNSET


class TaskSubmitted(Struct, frozen=True, gc=False, kw_only=True):
    """A task that was accepted. `created` is false if the same operation key had submitted it before."""

    task: TaskOutline
    created: bool


class EarlierTask(Struct, frozen=True, gc=False, kw_only=True):
    """The task of the same queue and handler that already has an operation key, with other content."""

    task_id: Id
    created_at: Time
    same_payload: bool
    labels: dict[str, str] = {}
    outbox_row: str | UnsetType = UNSET


class SubmitVerdict(Struct, frozen=True, gc=False, kw_only=True, omit_defaults=True):
    """Either `accepted`, or `error` with what a single request would have been refused with.

    IDEMPOTENCY_CONFLICT can come with `earlier`.
    """

    accepted: TaskSubmitted | UnsetType = UNSET
    error: ErrorBody | UnsetType = UNSET
    earlier: EarlierTask | UnsetType = UNSET


class SubmitVerdicts(Struct, frozen=True, kw_only=True):
    """One verdict for each task of the request, in the same order."""

    verdicts: list[SubmitVerdict]


class ReadTasks(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """POST /v1/tasks/batch/read."""

    task_ids: Annotated[list[Id], Meta(min_length=1, max_length=READ_MAX)]


class ReadVerdict(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Either `task`, or `error` with what a single request would have been refused with."""

    task: Task | UnsetType = UNSET
    error: ErrorBody | UnsetType = UNSET


class ReadVerdicts(Struct, frozen=True, kw_only=True):
    """One verdict for each of the first ids of the request, in the same order. Ask for the rest again."""

    verdicts: list[ReadVerdict]

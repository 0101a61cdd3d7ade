"""Lists and figures for people, who think of a task and its retries as one. The conventions of `tasks` hold here."""

from __future__ import annotations

from typing import Annotated, Final

from msgspec import UNSET, Meta, Struct, UnsetType

from orbit.protocol.http.causes import TaskCauses
from orbit.protocol.http.celery import CeleryCall
from orbit.protocol.http.tasks import (
    DeliveryState,
    HandlerName,
    Id,
    LabelValue,
    Name,
    Page,
    TaskState,
    TaskSummary,
    Time,
)

FOUND_MAX: Final = 200
KINDS_MAX: Final = 1000
COUNTED: Final = 1000


class SearchTasks(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """POST /v1/task-search. A task must meet all conditions.

    Usually, runs are left out that a retry has replaced, and so are Celery's announcements unless they have failed.
    That does not hold with `task_ids`, or with `unstored`. The latter finds the tasks whose result the subscription
    has not acknowledged, if it has failed there or has an `exactly_once` body; `only_cause` leaves out those that have
    failed there with another cause. `delayed` only concerns waiting tasks. `since` and `until` limit the time at which
    a task has got its state. With `announcements`, those of Celery are found in any state.
    `unstored` also finds a run of Celery whose unacknowledged result holds its next run.
    """

    subscription_id: Id
    states: Annotated[list[TaskState], Meta(min_length=1, max_length=7)] | UnsetType = UNSET
    task_ids: Annotated[list[Id], Meta(min_length=1, max_length=FOUND_MAX)] | UnsetType = UNSET
    unstored: bool = False
    only_cause: Annotated[str, Meta(min_length=1, max_length=200)] | UnsetType = UNSET
    delayed: bool | UnsetType = UNSET
    handlers: Annotated[list[HandlerName], Meta(min_length=1, max_length=KINDS_MAX)] | UnsetType = UNSET
    handler_versions: Annotated[list[Name], Meta(min_length=1, max_length=KINDS_MAX)] | UnsetType = UNSET
    task_label: LabelValue | UnsetType = UNSET
    since: Time | UnsetType = UNSET
    until: Time | UnsetType = UNSET
    after: Annotated[str, Meta(pattern="^0[0-2][0-9a-f]{46}$", max_length=48)] | UnsetType = UNSET
    limit: Annotated[int, Meta(ge=1, le=FOUND_MAX)] = 50
    announcements: bool = False


class ResultDelivery(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The delivery of a task's last result. After a failure, it is due again at `lease_until`.

    It is `missed` if it was DISCARDED by closing its subscription, and not by a person.
    """

    delivery_id: Id
    state: DeliveryState
    cause: str | UnsetType = UNSET
    lease_until: Time | UnsetType = UNSET
    missed: bool | UnsetType = UNSET


class FoundTask(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One run of a task. `position` is the `after` with which a search goes on behind it.

    A task of Celery has a `call`, with shortened arguments. It is `replaced` if another run has taken over its id.
    """

    task: TaskSummary
    position: str
    available_at: Time
    call: CeleryCall | UnsetType = UNSET
    replaced: bool = False
    delivery: ResultDelivery | UnsetType = UNSET
    concurrency_key: str | UnsetType = UNSET


class FoundTasks(Page, frozen=True, kw_only=True):
    """The tasks that have got their state last come first.

    One request only looks at a limited number of tasks. So a page can be short or empty although it has a `next`.
    """

    tasks: list[FoundTask]


class KindFigures(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The tasks of one kind that have not ended. Each number is counted up to COUNTED."""

    handler: HandlerName
    handler_version: Name
    payload_version: Name
    due: int = 0
    delayed: int = 0
    running: int = 0
    due_since: Time | UnsetType = UNSET


class PeriodFigures(Struct, frozen=True, kw_only=True):
    """The runs that have ended in a period, without announcements. A review counts as `failed`."""

    begins_at: Time
    succeeded: int
    failed: int


class TaskFigures(Struct, frozen=True, kw_only=True):
    """GET /v1/task-figures. The periods are in the order of time. Of about the last minute, COUNTED tasks count.

    `causes` only has the tasks that no retry has replaced, and fewer of them than GET /v1/task-causes counts.
    """

    kinds: list[KindFigures]
    hour: list[PeriodFigures]
    day: list[PeriodFigures]
    causes: TaskCauses

"""The bodies of the requests with which a consumer has a queue's old tasks removed, and their keys forgotten."""

from __future__ import annotations

from typing import Annotated, Final

from msgspec import UNSET, Meta, Struct, UnsetType

from orbit.protocol.http.batch import OperationKey
from orbit.protocol.http.tasks import Id, Page, Time

KEEP_MAX: Final = 1000


class RemovalStatus(Struct, frozen=True, kw_only=True):
    """GET /v1/queues/{queue_id}/removal. All times are by the clock of Orbit's database.

    `removed_until` is when the newest removed task ended. `open_since` is the time of the oldest delivery, in any
    open subscription of the queue, that is neither acknowledged nor discarded. Each is absent if there is none.
    """

    now: Time
    removed_until: Time | UnsetType = UNSET
    open_since: Time | UnsetType = UNSET


class RemoveTasks(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """POST /v1/queues/{queue_id}/removal: remove tasks that ended, and whose deliveries were over, before a time.

    `failed_before` is that time for FAILED tasks, and `finished_before` for SUCCEEDED and CANCELLED ones. Tasks with an
    operation key in `keep_keys` stay. `after` is the `next` of the previous answer.
    """

    finished_before: Time
    failed_before: Time
    keep_keys: Annotated[tuple[Annotated[str, Meta(max_length=128)], ...], Meta(max_length=KEEP_MAX)] = ()
    after: Annotated[str, Meta(max_length=128)] | UnsetType = UNSET


class TasksRemoved(Page, frozen=True, kw_only=True):
    """How many tasks one request has removed. With `next`, more tasks are left to look at.

    In the last answer, `held_by` has the ids of the queue's paused subscriptions that keep tasks which are old enough.
    """

    removed: int
    held_by: list[Id] | UnsetType = UNSET


class ForgetKeys(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """POST /v1/queues/{queue_id}/forget-keys: let the operation keys of removed tasks create tasks again.

    Give either one `key` of the caller's application, or `submitted_before` for the keys of all applications. `after`
    is the `next` of the previous answer. `dry_run` only counts.
    """

    key: OperationKey | UnsetType = UNSET
    submitted_before: Time | UnsetType = UNSET
    after: Id | UnsetType = UNSET
    dry_run: bool = False


class KeysForgotten(Page, frozen=True, kw_only=True):
    """How many keys one request has forgotten. With `next`, more keys are left to look at."""

    forgotten: int


def describe_holder(subscription_id: str) -> str:
    """Return what to tell an operator about a subscription in `held_by`."""
    return (
        f"the paused subscription {subscription_id} keeps old tasks, because it has not acknowledged their results;"
        f" resume it, or if nobody needs them, run: orbit sub close {subscription_id}"
    )

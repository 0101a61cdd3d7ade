"""The bodies of the requests with which a consumer has a queue's old tasks removed."""

from __future__ import annotations

from typing import Annotated, Final

from msgspec import UNSET, Meta, Struct, UnsetType

from orbit.protocol.http.tasks import Page, Time

KEEP_MAX: Final = 1000


class RemovalStatus(Struct, frozen=True, kw_only=True):
    """GET /v1/queues/{queue_id}/removal. All times are by the clock of Orbit's database.

    `removed_until` is when the newest removed task ended. `open_since` is the time of the oldest delivery, in any
    subscription of the queue, that is neither acknowledged nor discarded. Each is absent if there is no such thing.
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
    """How many tasks one request has removed. With `next`, more tasks are left to look at."""

    removed: int

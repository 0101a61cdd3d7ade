"""The deliveries that consumers have released with a cause, and the request to try them again now."""

from __future__ import annotations

from typing import Annotated

from msgspec import UNSET, Meta, Struct, UnsetType

from orbit.protocol.events.delays import CAUSE_MAX
from orbit.protocol.http.acknowledged import Number
from orbit.protocol.http.tasks import Id, Time


class FailureGroup(Struct, frozen=True, kw_only=True):
    """The unfinished deliveries with one cause. `waiting` counts all that are not EXPIRED, also during a retry.

    `event_id` and `delivery_id` name one of them, which is chosen at random for each answer. It is a waiting one if
    there is any. `due` counts the waiting ones that a consumer has, or can get now. `held` counts
    those that are held for a replay. With `discarded`, they have not failed, but a consumer has said that a person
    has given them up.
    """

    cause: str
    waiting: int
    expired: int
    event_id: Id
    delivery_id: Id
    due: int
    held: int = 0
    discarded: bool = False


class Failures(Struct, frozen=True, kw_only=True):
    """GET /v1/subscriptions/{subscription_id}/failures, the largest group first.

    `capped` is true if there were too many deliveries or causes to count them all. `now` is by the clock of Orbit's
    database, like the times of deliveries. `unattended` is true if deliveries have waited for 45 s, and no consumer has
    taken any in that time.
    """

    causes: list[FailureGroup]
    capped: bool
    now: Time
    unattended: bool


class RetryFailures(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """POST /v1/subscriptions/{subscription_id}/failures/retry. `after` is the `next` of the previous answer.

    With `keep_cause`, the deliveries count as failures until they are acknowledged.
    """

    cause: Annotated[str, Meta(min_length=1, max_length=CAUSE_MAX)] | UnsetType = UNSET
    after: Number = 0
    keep_cause: bool | UnsetType = UNSET


class FailuresRetried(Struct, frozen=True, kw_only=True):
    """How many deliveries are due now because of this request. With `next`, there are more to look at."""

    retried: int
    next: Number | UnsetType = UNSET

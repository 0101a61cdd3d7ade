"""The request that closes a subscription, and its answer."""

from __future__ import annotations

from msgspec import Struct

from orbit.protocol.http.tasks import Subscription


class CloseSubscription(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """POST /v1/subscriptions/{subscription_id}/close. With `dry_run`, nothing changes."""

    dry_run: bool = False


class Closing(Struct, frozen=True, kw_only=True):
    """A subscription after the request to close it, and how many deliveries that request gives up, or would.

    `given_up` counts those that are neither acknowledged nor discarded, and is 0 if the subscription was already
    closed. `capped` is true if there were too many to count them all.
    """

    subscription: Subscription
    given_up: int
    capped: bool

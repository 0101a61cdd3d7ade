"""Decide whether two requests for a subscription are the same, also if a default has changed between them."""

from __future__ import annotations

import hashlib
from collections.abc import Collection
from itertools import product
from typing import Final

from msgspec.structs import replace

from orbit.protocol.http.tasks import CreateSubscription, EventType
from orbit.protocol.json import strict

DEFAULTS: Final = {"window": (64, 256, 1000), "attempt_budget": (10,)}
"""Every default that a member has had, oldest first. Stored digests contain them, so only append."""


def digest(request: CreateSubscription) -> str:
    """Return the SHA-256 of the content, including defaults. The order of the types does not matter."""
    content: strict.Value = {
        "queue_id": request.queue_id,
        "event_types": [one.value for one in EventType if one in request.event_types],
        "window": request.window,
        "attempt_budget": request.attempt_budget,
    }
    return hashlib.sha256(strict.canonical(content)).hexdigest()


def earlier_digests(request: CreateSubscription, defaulted: Collection[str]) -> frozenset[str]:
    """Return the request's digests under earlier defaults. `defaulted` are members that its author may have omitted."""

    def values(name: str) -> tuple[int, ...]:
        value, defaults = getattr(request, name), DEFAULTS[name]
        if name not in defaulted or value not in defaults:
            return (value,)
        return defaults[: len(defaults) - defaults[::-1].index(value)]

    return frozenset(
        digest(replace(request, **dict(zip(DEFAULTS, chosen, strict=True))))
        for chosen in product(*map(values, DEFAULTS))
    )

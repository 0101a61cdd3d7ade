"""Decide whether two requests for a subscription are the same, and what a consumer may change in its binding.

Two requests can be the same even if a default has changed between them.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection
from itertools import product
from typing import Final

from msgspec.structs import replace

from orbit.protocol.http.tasks import Binding, CreateSubscription, EventType
from orbit.protocol.json import strict

DEFAULTS: Final = {"window": (64, 256, 1000), "attempt_budget": (10,)}
"""Every default that a member has had, oldest first. Stored digests contain them, so only append."""


def digest(request: CreateSubscription) -> str:
    """Return the SHA-256 of the content, including defaults. The order of the types does not matter."""
    content: strict.Value = {
        "queue_id": request.queue_id,
        "event_types": [event_type.value for event_type in EventType if event_type in request.event_types],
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


def may_bind(bound: Binding | None, wanted: Binding) -> bool:
    """The first receiver wins. Later, it may report a new location and add a handler, but not drop one."""
    if bound is None:
        return True
    same = (bound.name, bound.database_id) == (wanted.name, wanted.database_id)
    return same and (wanted.handler or not bound.handler)


def earlier_names(names: tuple[str, ...], bound: Binding | None, wanted: Binding) -> tuple[str, ...]:
    """Return the names under which a handler has had results, after a change of the binding.

    A name without a handler does not count: its results have left no rows that a replay could double.
    """
    left = bound is not None and bound.handler and (bound.name != wanted.name or not wanted.handler)
    return (*names, bound.name) if bound is not None and left and bound.name not in names else names

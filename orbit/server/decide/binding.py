"""What a consumer may change in the binding of its subscription."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from orbit.protocol.http.tasks import Binding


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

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

"""The query parameters of lists: the beginning and the length of a page."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, TypeVar

from orbit.protocol.json.values import parse_id
from orbit.server.web.http.endpoint import Query

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit.server.web.http.endpoint import Call

T = TypeVar("T")

PAGE_DEFAULT: Final = 50
PAGE_MAX: Final = 200


def paging(pattern: str, parse: Callable[[str], Any]) -> tuple[Query, ...]:
    """Return the parameters of a list whose `next` has this pattern. `parse` raises InvalidValue."""
    return (
        Query(
            name="after",
            description="The `next` of the previous page. Absent for the first page.",
            schema={"type": "string", "pattern": pattern},
            parse=parse,
        ),
        Query.number("limit", PAGE_MAX, "The maximum number of entries in a page.", default=PAGE_DEFAULT),
    )


def place(call: Call, start: T) -> tuple[T, int]:
    """Return the position after which the page begins, or `start` for the first page, and its maximum length."""
    return call.query.get("after", start), call.query.get("limit", PAGE_DEFAULT)


PAGING: Final = paging("^[0-9a-f]{32}$", lambda text: parse_id(text, "after"))
"""For lists whose `next` is the id of their last entry."""

"""Read what somebody has typed into the search field. No I/O."""

from __future__ import annotations

from orbit.protocol.errors import InvalidValue
from orbit.protocol.json.values import parse_id, parse_key


def parse_search(text: str) -> tuple[str, str | None]:
    """Return the text as a key, and as an id if it can be one: a key may look like an id. Raises InvalidValue."""
    key = parse_key(text.strip(), "An id or a key")
    try:
        return key, parse_id(key.lower(), "id")
    except InvalidValue:
        return key, None

"""Read what somebody has typed into the search field. No I/O."""

from __future__ import annotations

from orbit.protocol.celery import ID_LENGTH
from orbit.protocol.errors import InvalidValue
from orbit.protocol.json.values import parse_id


def parse_search(text: str) -> tuple[str, str | None]:
    """Return the text as a key or an id of Celery, and as Orbit's id if it can be one. Raises InvalidValue."""
    key = text.strip()
    if not (0 < len(key) <= ID_LENGTH and key.isprintable()):
        raise InvalidValue("An id or a key", f"must be 1 to {ID_LENGTH} visible characters")
    try:
        return key, parse_id(key.lower(), "id")
    except InvalidValue:
        return key, None

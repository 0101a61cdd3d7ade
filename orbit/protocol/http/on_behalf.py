"""The header with the person for whom a caller acts. The name is percent-encoded UTF-8, because headers are ASCII."""

from __future__ import annotations

from typing import Final
from urllib.parse import quote, unquote

from orbit.protocol.limits import TEXT_NAME_MAX

HEADER: Final = "Orbit-On-Behalf-Of"


def header_of(person: str) -> str:
    """Return the header's value for any name."""
    return quote(person[:TEXT_NAME_MAX], safe="@", errors="replace")


def person_in(value: str) -> str:
    """Return the name in a header. It is only a note, so a strange one is no reason to refuse the request."""
    return unquote(value, errors="replace")[:TEXT_NAME_MAX]

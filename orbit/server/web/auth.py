"""Authenticate a request by the bearer token in its Authorization header (RFC 6750, section 2.1)."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit.protocol.json.values import Secret
from orbit.server.services.access import authenticate
from orbit.server.services.caller import Caller

if TYPE_CHECKING:
    from starlette.datastructures import Headers

    from orbit.server.platform import Platform


async def caller_of(headers: Headers, platform: Platform) -> Caller:
    """Authenticate a request or a WebSocket by its headers. Raises ApiError UNAUTHENTICATED. Safe to cancel."""
    return await authenticate(platform.reads, _bearer(headers), platform.parent_token)


def is_parent(headers: Headers, platform: Platform) -> bool:
    """Return whether a request has the token of an embedded node's parent. This works without the database."""
    return platform.parent_token is not None and platform.parent_token.matches(Secret(_bearer(headers)).digest())


def _bearer(headers: Headers) -> str:
    """Return the token, or an empty text."""
    given = headers.getlist("authorization")
    scheme, _, token = (given[0] if len(given) == 1 else "").partition(" ")
    return token.strip(" ") if scheme.lower() == "bearer" else ""

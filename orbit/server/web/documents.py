"""Parse the body of a request, which can also come in a WebSocket's frame."""

from __future__ import annotations

from typing import TYPE_CHECKING, TypeVar

import msgspec

from orbit.protocol.http.convert import convert
from orbit.protocol.json import strict
from orbit.server.offload import offload

if TYPE_CHECKING:
    from orbit.protocol.limits import Limits

S = TypeVar("S", bound=msgspec.Struct)


async def parse(data: bytes, struct: type[S], limits: Limits) -> tuple[S, strict.Value]:
    """Read the body as strict JSON and as the struct. Raises InvalidJSON, InvalidValue. Safe to cancel."""
    return await offload(len(data), _parse, data, struct, limits)


def _parse(data: bytes, struct: type[S], limits: Limits) -> tuple[S, strict.Value]:
    document = strict.parse(data, max_bytes=len(data), max_depth=limits.json_depth)
    return convert(data, struct), document

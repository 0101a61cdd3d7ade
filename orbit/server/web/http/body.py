"""Read a request's body, and check its size and its type. `web.documents` parses it."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from orbit.protocol.errors import ApiError, ErrorCode

if TYPE_CHECKING:
    from starlette.requests import Request

    from orbit.protocol.limits import Limits


async def read(request: Request, limits: Limits, max_bytes: int) -> bytes:
    """Read the whole body, within `Limits.read_idle_s`. Safe to cancel.

    Raises ApiError: PAYLOAD_TOO_LARGE as soon as the announced or the real size is too large, and REQUEST_TIMEOUT if
    the body does not arrive in time.
    """
    announced = request.headers.get("content-length", "")
    if announced.isdecimal() and int(announced[:20]) > max_bytes:
        raise _too_large(max_bytes)
    chunks: list[bytes] = []
    size = 0
    try:
        async with asyncio.timeout(limits.read_idle_s):
            async for chunk in request.stream():
                size += len(chunk)
                if size > max_bytes:
                    raise _too_large(max_bytes)
                chunks.append(chunk)
    except TimeoutError:
        raise ApiError(ErrorCode.REQUEST_TIMEOUT, "the body did not arrive in time") from None
    return b"".join(chunks)


def check_type(request: Request) -> None:
    """Raise ApiError UNSUPPORTED_MEDIA_TYPE if the headers do not announce uncompressed JSON in UTF-8."""
    media_type, *parameters = (part.strip().lower() for part in request.headers.get("content-type", "").split(";"))
    as_utf8 = all(parameter in {"charset=utf-8", 'charset="utf-8"', ""} for parameter in parameters)
    plain = request.headers.get("content-encoding", "identity").lower() == "identity"
    if media_type != "application/json" or not as_utf8 or not plain:
        raise ApiError(ErrorCode.UNSUPPORTED_MEDIA_TYPE, "the body must be application/json in UTF-8, not compressed")


def _too_large(max_bytes: int) -> ApiError:
    return ApiError(ErrorCode.PAYLOAD_TOO_LARGE, f"the body must not exceed {max_bytes} bytes")

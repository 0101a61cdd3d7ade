"""Decide whether an answer comes from Orbit or from something else, such as a proxy.

During a deployment, a proxy may answer instead of the server: with an HTML page, a redirect, an empty 204, or its own
401 or 404. This is a temporary error and says nothing about the request, the token or the subscription. An error from
Orbit has Orbit's error body.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from email.utils import parsedate_to_datetime
from typing import Final, TypeAlias

import msgspec

from orbit.protocol.errors import InvalidJSON
from orbit.protocol.http.tasks import ErrorBody
from orbit.protocol.json import strict
from orbit.sdk.errors import HTTPError, InvalidResponse, ProxyError

Header: TypeAlias = Callable[[str], str | None]
"""Returns the value of a header, or None."""

ERROR_BODY_BYTES: Final = 16 * 1024
"""The maximum size of an error body. Orbit's have a few hundred bytes."""

_CODE: Final = re.compile(r"[A-Z][A-Z0-9_]{0,63}")
_REQUEST_ID: Final = re.compile(r"[0-9A-Za-z._-]{1,64}")
_MEDIA_TYPE: Final = re.compile(r"\s*([0-9A-Za-z!#$&^_.+-]{1,40}/[0-9A-Za-z!#$&^_.+-]{1,60})\s*(;.*)?", re.DOTALL)
_SECONDS: Final = re.compile(r"[0-9]{1,9}")


def refusal(status: int, header: Header, body: bytes, *, outcome_unknown: bool) -> HTTPError | InvalidResponse:
    """Return the exception for an unsuccessful answer: a ProxyError unless it has an error body of Orbit.

    `outcome_unknown` says whether the request may have been carried out if the answer is not from Orbit.
    """
    try:
        strict.parse(body, max_bytes=ERROR_BODY_BYTES)
        error = msgspec.json.decode(body, type=ErrorBody)
    except (InvalidJSON, msgspec.ValidationError):
        error = None
    if error is None or not _CODE.fullmatch(error.code):
        return foreign(status, header, outcome_unknown=outcome_unknown)
    request_id = error.request_id if _REQUEST_ID.fullmatch(error.request_id) else None
    refused = HTTPError(status, error.code, request_id, error.message, retry_after_s=retry_after_s(header))
    refused.removed = error.removed or None
    return refused


def foreign(status: int, header: Header, reason: str = "", *, outcome_unknown: bool = True) -> InvalidResponse:
    """Return the exception for an answer that is not from Orbit, with its status and content type.

    `reason` can add how this was recognised.
    """
    media = _MEDIA_TYPE.fullmatch(header("Content-Type") or "")
    named = f"status {status}, {media[1].lower() if media else 'no content type'}, is not an answer from Orbit"
    kind = ProxyError if status >= 300 else InvalidResponse
    return kind(
        f"{named}: {reason}" if reason else named,
        outcome_unknown=outcome_unknown,
        retry_after_s=retry_after_s(header),
        status=status,
    )


def retry_after_s(header: Header) -> float | None:
    """Read Retry-After (RFC 9110 section 10.2.3) in seconds. Return None if it is absent or invalid.

    A date is compared with the Date header of the same answer, so that only one clock is used.
    """
    value = (header("Retry-After") or "").strip()
    if _SECONDS.fullmatch(value):
        return float(value)
    try:
        wait = parsedate_to_datetime(value) - parsedate_to_datetime(header("Date") or "")
    except (ValueError, TypeError):  # TypeError: only one of the two has a time zone
        return None
    return max(0.0, wait.total_seconds())

"""The protocol's error codes and exceptions.

    ProtocolError            the received data is not valid
    ├── InvalidJSON          it is not strict JSON (with offset and reason)
    └── InvalidValue         it is JSON, but a value in it is not valid (with path and reason)
    ApiError                 a valid request was refused; has the public error code

Messages contain no received data except operation keys, so that no payload, secret or token can reach a log through an
exception.
"""

from __future__ import annotations

from enum import StrEnum
from types import MappingProxyType
from typing import Final


class ErrorCode(StrEnum):
    """All codes in HTTP bodies, error frames and verdicts. They never change, because clients depend on them."""

    INVALID_ARGUMENT = "INVALID_ARGUMENT"
    UNAUTHENTICATED = "UNAUTHENTICATED"
    PERMISSION_DENIED = "PERMISSION_DENIED"
    NOT_FOUND = "NOT_FOUND"
    METHOD_NOT_ALLOWED = "METHOD_NOT_ALLOWED"
    IDEMPOTENCY_CONFLICT = "IDEMPOTENCY_CONFLICT"
    TASK_REMOVED = "TASK_REMOVED"
    STATE_CONFLICT = "STATE_CONFLICT"
    STALE_EPOCH = "STALE_EPOCH"
    INVALID_PROOF = "INVALID_PROOF"
    SESSION_FENCED = "SESSION_FENCED"
    REQUEST_TIMEOUT = "REQUEST_TIMEOUT"
    PAYLOAD_TOO_LARGE = "PAYLOAD_TOO_LARGE"
    URI_TOO_LONG = "URI_TOO_LONG"
    HEADERS_TOO_LARGE = "HEADERS_TOO_LARGE"
    UNSUPPORTED_MEDIA_TYPE = "UNSUPPORTED_MEDIA_TYPE"
    UNSUPPORTED_PROTOCOL = "UNSUPPORTED_PROTOCOL"
    RESOURCE_EXHAUSTED = "RESOURCE_EXHAUSTED"
    RATE_LIMITED = "RATE_LIMITED"
    UNAVAILABLE = "UNAVAILABLE"
    INTERNAL = "INTERNAL"


HTTP_STATUS: Final = MappingProxyType(
    {
        ErrorCode.INVALID_ARGUMENT: 400,
        ErrorCode.UNAUTHENTICATED: 401,
        ErrorCode.PERMISSION_DENIED: 403,
        ErrorCode.NOT_FOUND: 404,
        ErrorCode.METHOD_NOT_ALLOWED: 405,
        ErrorCode.IDEMPOTENCY_CONFLICT: 409,
        ErrorCode.TASK_REMOVED: 410,
        ErrorCode.STATE_CONFLICT: 409,
        ErrorCode.STALE_EPOCH: 409,
        ErrorCode.INVALID_PROOF: 403,
        ErrorCode.SESSION_FENCED: 409,
        ErrorCode.REQUEST_TIMEOUT: 408,
        ErrorCode.PAYLOAD_TOO_LARGE: 413,
        ErrorCode.URI_TOO_LONG: 414,
        ErrorCode.HEADERS_TOO_LARGE: 431,
        ErrorCode.UNSUPPORTED_MEDIA_TYPE: 415,
        ErrorCode.UNSUPPORTED_PROTOCOL: 426,
        ErrorCode.RESOURCE_EXHAUSTED: 429,
        ErrorCode.RATE_LIMITED: 429,
        ErrorCode.UNAVAILABLE: 503,
        ErrorCode.INTERNAL: 500,
    }
)
"""The HTTP status for each code. A test checks that the table is complete."""


class ProtocolError(ValueError):
    """The received data is not valid."""


class InvalidJSON(ProtocolError):
    """The bytes are not strict JSON.

    `offset` is the position in bytes. `reason` is a fixed text and never contains a part of the document.
    """

    def __init__(self, offset: int, reason: str) -> None:
        super().__init__(offset, reason)
        self.offset = offset
        self.reason = reason

    def __str__(self) -> str:
        return f"invalid JSON at byte {self.offset}: {self.reason}"


class InvalidValue(ProtocolError):
    """A value is missing, has the wrong type or is out of range.

    `path` is the location of the value, such as `body.deliveries[3].epoch`. `reason` is a fixed text and never contains
    the value.
    """

    def __init__(self, path: str, reason: str) -> None:
        super().__init__(path, reason)
        self.path = path
        self.reason = reason

    def __str__(self) -> str:
        return f"{self.path}: {self.reason}"


class ApiError(Exception):
    """A valid request was refused.

    `message` is for the caller. It can name fields, rules and the caller's operation key, but no contents, secrets or
    internal details.
    """

    def __init__(self, code: ErrorCode, message: str) -> None:
        super().__init__(code, message)
        self.code = code
        self.message = message

    def __str__(self) -> str:
        return f"{self.code}: {self.message}"

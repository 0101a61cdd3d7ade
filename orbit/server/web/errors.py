"""The error responses of the HTTP interface."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from msgspec import UNSET
from starlette.requests import ClientDisconnect
from starlette.responses import Response

from orbit.mysql.errors import CommitUnconfirmed, DatabaseError, log_fields
from orbit.protocol.errors import HTTP_STATUS, ApiError, ErrorCode, ProtocolError
from orbit.protocol.http.tasks import ErrorBody, to_json
from orbit.protocol.json.values import new_id
from orbit.runtime.logs import get_logger
from orbit.server.services.kept_keys import TaskRemoved

if TYPE_CHECKING:
    from collections.abc import Mapping

REQUEST_ID: Final = "X-Request-Id"

UNKNOWN_OUTCOME: Final = (
    "the outcome is unknown, because the database did not confirm it; repeat the request with the same operation key"
)
NOTHING_CHANGED: Final = "the database is not available or busy; this request changed nothing, so try again"

_log = get_logger(__name__)


def json_response(content: bytes, status: int, request_id: str, headers: Mapping[str, str] | None = None) -> Response:
    """Create a response. All responses of this interface forbid caching."""
    return Response(
        content,
        status_code=status,
        media_type="application/json",
        headers={REQUEST_ID: request_id, "Cache-Control": "no-store", **(headers or {})},
    )


def error_response(error: ApiError, request_id: str, headers: Mapping[str, str] | None = None) -> Response:
    """Create the response for an error. It can also refuse a WebSocket before its upgrade."""
    body = _body_of(error, request_id)
    extra = dict(headers or {})
    if error.code is ErrorCode.UNAUTHENTICATED:
        extra["WWW-Authenticate"] = "Bearer"
    if error.code is ErrorCode.UNSUPPORTED_PROTOCOL:
        # RFC 9110, 15.5.22 and 7.8.
        extra |= {"Upgrade": "websocket", "Connection": "Upgrade, close"}
    return json_response(to_json(body), HTTP_STATUS[error.code], request_id, extra)


def _body_of(error: ApiError, request_id: str) -> ErrorBody:
    removed = error.task if isinstance(error, TaskRemoved) else UNSET
    return ErrorBody(code=error.code.value, message=error.message, request_id=request_id, removed=removed)


def refuse(error: ApiError, headers: Mapping[str, str] | None = None, *, request_id: str | None = None) -> Response:
    """Refuse a request that no operation handles, such as an unknown path. Log one line with its id."""
    request_id = request_id or new_id()
    response = error_response(error, request_id, headers)
    _log.info("request refused", request_id=request_id, status=response.status_code, code=error.code.value)
    return response


def refusal(error: Exception, request_id: str) -> ApiError:
    """Convert an exception into an error for the caller. Unexpected exceptions are logged, without their text."""
    if isinstance(error, ApiError):
        return error
    if isinstance(error, ProtocolError):
        return ApiError(ErrorCode.INVALID_ARGUMENT, str(error))
    if isinstance(error, ClientDisconnect):
        return ApiError(ErrorCode.INVALID_ARGUMENT, "the request ended early")
    if isinstance(error, CommitUnconfirmed):
        _log.error(
            "commit unconfirmed",
            request_id=request_id,
            errno=error.errno,
            connection=error.connection_id,
            reason=str(error),
        )
        return ApiError(ErrorCode.UNAVAILABLE, UNKNOWN_OUTCOME)
    if isinstance(error, DatabaseError):
        _log.error("database failed", request_id=request_id, **log_fields(error))
        if error.kind.is_transient:
            return ApiError(ErrorCode.UNAVAILABLE, NOTHING_CHANGED)
    else:
        _log.error("unhandled error", request_id=request_id, exc_info=error)
    return ApiError(ErrorCode.INTERNAL, "an internal error; the server's log has more under this request_id")


class Refusals:
    """Describes the failures in a batch request. The log gets one line for each kind of failure, not for each entry."""

    def __init__(self, request_id: str) -> None:
        self._request_id = request_id
        self._logged: dict[tuple[object, ...], ApiError] = {}

    def body(self, error: Exception) -> ErrorBody:
        """Return the error body that a request with only this entry would get."""
        if isinstance(error, ApiError | ProtocolError):
            refused = refusal(error, self._request_id)
        else:
            kind = (type(error), getattr(error, "errno", None), getattr(error, "kind", None))
            refused = self._logged.get(kind) or refusal(error, self._request_id)
            self._logged[kind] = refused
        return _body_of(refused, self._request_id)

"""The definition of an HTTP operation, and the common code that answers every request.

The order is: authentication, permission, operation key, query, body, handler. So the server only reads a body if the
caller has the permission.
"""

from __future__ import annotations

import asyncio
import re
import time
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, replace
from enum import StrEnum
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import msgspec

from orbit.protocol.errors import ApiError, ErrorCode, InvalidValue
from orbit.protocol.http import on_behalf
from orbit.protocol.http.permissions import Permission
from orbit.protocol.http.tasks import to_json
from orbit.protocol.json.values import new_id, parse_id, parse_key, parse_name
from orbit.protocol.trace import TraceContext
from orbit.runtime.logs import get_logger
from orbit.server.services.access import require
from orbit.server.services.caller import Caller
from orbit.server.web import documents
from orbit.server.web.auth import caller_of
from orbit.server.web.errors import error_response, json_response, refusal

if TYPE_CHECKING:
    from starlette.requests import Request
    from starlette.responses import Response

    from orbit.protocol.json.strict import Value
    from orbit.protocol.limits import Limits
    from orbit.server.platform import Platform

_log = get_logger(__name__)

NAME_PATTERN: Final = "^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$"

_SLOW_BODY_S: Final = 0.1
"""After a body that took longer, the token is checked again. Other requests are spared the second query."""

_ALWAYS: Final = frozenset(
    {
        ErrorCode.INVALID_ARGUMENT,
        ErrorCode.UNAUTHENTICATED,
        ErrorCode.REQUEST_TIMEOUT,
        ErrorCode.URI_TOO_LONG,
        ErrorCode.HEADERS_TOO_LARGE,
        ErrorCode.UNAVAILABLE,
        ErrorCode.INTERNAL,
    }
)
_WITH_BODY: Final = frozenset({ErrorCode.PAYLOAD_TOO_LARGE, ErrorCode.UNSUPPORTED_MEDIA_TYPE})


@dataclass(frozen=True, slots=True, kw_only=True)
class Query:
    """A query parameter: its JSON Schema for the OpenAPI document, and the function that parses its value."""

    name: str
    description: str
    schema: Mapping[str, Any]
    parse: Callable[[str], Any]

    @classmethod
    def choice(cls, name: str, kind: type[StrEnum], description: str) -> Query:
        """Return a parameter whose value is a member of `kind`."""

        def parse(text: str) -> StrEnum:
            try:
                return kind(text)
            except ValueError:
                raise InvalidValue(name, f"must be one of {', '.join(kind)}") from None

        schema = {"type": "string", "enum": [member.value for member in kind]}
        return cls(name=name, description=description, schema=schema, parse=parse)

    @classmethod
    def ids(cls, name: str, most: int, description: str) -> Query:
        """Return a parameter whose value is a list of 1 to `most` ids."""
        pattern = f"[0-9a-f]{{32}}(,[0-9a-f]{{32}}){{0,{most - 1}}}"

        def parse(text: str) -> list[str]:
            if re.fullmatch(pattern, text) is None:
                raise InvalidValue(name, f"must be 1 to {most} ids, separated by commas")
            return text.split(",")

        return cls(
            name=name, description=description, schema={"type": "string", "pattern": f"^{pattern}$"}, parse=parse
        )

    @classmethod
    def number(cls, name: str, most: int, description: str, **more: int) -> Query:
        """Return a parameter whose value is from 1 to `most`. `more` is for its schema."""

        def parse(text: str) -> int:
            if re.fullmatch("[1-9][0-9]{0,8}", text) is None or int(text) > most:
                raise InvalidValue(name, f"must be an integer from 1 to {most}")
            return int(text)

        schema = {"type": "integer", "minimum": 1, "maximum": most, **more}
        return cls(name=name, description=description, schema=schema, parse=parse)


@dataclass(frozen=True, slots=True, kw_only=True)
class Call:
    """A request after all common checks. `id` is the id or name in its path, if there is one.

    `operation_key` is empty if the endpoint needs none. `request` is the parsed body, or None, and `document` the same
    as plain JSON values. `query` has the given parameters. `trace` is the context for a new task, if there is
    a valid one. A handler that waits must call `authenticate` afterwards: the credential may have been revoked.
    """

    request_id: str
    platform: Platform
    caller: Caller
    authenticate: Callable[[], Awaitable[Caller]]
    id: str
    query: Mapping[str, Any]
    operation_key: str
    request: Any
    document: Value
    headers: Mapping[str, str]
    trace: TraceContext | None = None


@dataclass(frozen=True, slots=True)
class Answer:
    """The answer of an operation that can create something. With `created`, the status is 201 instead of 200."""

    content: msgspec.Struct
    created: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Endpoint:
    """The definition of an operation. The server and the OpenAPI document both use it.

    A path has at most one parameter, an id or `name`. If `permission` is None, any credential is enough; otherwise the
    caller also needs those in `also`. A caller with the permission `instead` needs no other.

    If `request` has no members, or with `may_lack_body`, the body may be missing. A `batch` may be larger than other
    requests. If its entries are checked one by one, it is read as `entries`, but the document describes `request`. If
    it is `traced`, it creates a task with the trace context of the request.
    """

    method: str
    path: str
    name: str
    summary: str
    description: str = ""
    permission: Permission | None
    also: tuple[Permission, ...] = ()
    instead: Permission | None = None
    handler: Callable[[Call], Awaitable[Answer | msgspec.Struct]]
    response: type[msgspec.Struct]
    request: type[msgspec.Struct] | None = None
    entries: type[msgspec.Struct] | None = None
    may_lack_body: bool = False
    batch: bool = False
    keyed: bool = False
    creates: bool = False
    traced: bool = False
    query: tuple[Query, ...] = ()
    errors: frozenset[ErrorCode] = frozenset()

    @property
    def permissions(self) -> tuple[Permission, ...]:
        """All permissions that the caller needs."""
        return () if self.permission is None else (self.permission, *self.also)

    @property
    def refusals(self) -> frozenset[ErrorCode]:
        """All error codes of the operation."""
        codes = _ALWAYS | self.errors
        if "{" in self.path:
            codes |= {ErrorCode.NOT_FOUND}
        if self.permission is not None:
            codes |= {ErrorCode.PERMISSION_DENIED}
        if self.request is not None:
            codes |= _WITH_BODY
        if self.keyed:
            codes |= {ErrorCode.IDEMPOTENCY_CONFLICT}
        return codes

    @property
    def body_optional(self) -> bool:
        """Whether a missing body means an empty object."""
        return self.request is not None and (self.may_lack_body or not msgspec.structs.fields(self.request))


async def answer(endpoint: Endpoint, request: Request) -> Response:
    """Answer a request to an endpoint, also after any exception, and log one line."""
    started = time.monotonic()
    request_id = new_id()
    code: str | None = None
    try:
        given = await _perform(endpoint, request, request_id)
        response = json_response(to_json(given.content), 201 if given.created else 200, request_id)
    except Exception as error:  # noqa: BLE001 - the boundary: a CommitUnconfirmed becomes an answer that says so
        refused = refusal(error, request_id)
        code = refused.code.value
        response = error_response(refused, request_id)
    seconds = time.monotonic() - started
    platform: Platform = request.app.state.platform
    platform.tally.answered(response.status_code, seconds)
    fields = {
        "request_id": request_id,
        "operation": endpoint.name,
        "status": response.status_code,
        "code": code,
        "ms": round(seconds * 1000, 1),
    }
    # An embedded node writes into its worker's log, where the worker's own requests would bury the tasks' lines.
    if code is None and platform.parent_token is not None:
        _log.debug("request", **fields)
    else:
        _log.info("request", **fields)
    return response


async def _perform(endpoint: Endpoint, request: Request, request_id: str) -> Answer:
    platform: Platform = request.app.state.platform
    authenticate = partial(caller_of, request.headers, platform)
    caller = await authenticate()
    if person := request.headers.get(on_behalf.HEADER):
        caller = replace(caller, on_behalf_of=on_behalf.person_in(person))
    if endpoint.instead not in caller.permissions:
        for permission in endpoint.permissions:
            require(caller, permission)
    ids = [(parse_name if name == "name" else parse_id)(value, name) for name, value in request.path_params.items()]
    operation_key = _operation_key(request) if endpoint.keyed else ""
    query = _query(endpoint, request)
    content: msgspec.Struct | None = None
    document: Value = None
    if endpoint.request is not None:
        limits = platform.limits
        max_bytes = limits.batch_body_bytes if endpoint.batch else limits.request_body_bytes
        begun = time.monotonic()
        data = await _read_body(request, limits, max_bytes)
        if time.monotonic() - begun > _SLOW_BODY_S:
            await authenticate()
        if not data and endpoint.body_optional:
            data = b"{}"
        else:
            _check_type(request)
        content, document = await documents.parse(data, endpoint.entries or endpoint.request, limits)
    given = await endpoint.handler(
        Call(
            request_id=request_id,
            platform=platform,
            caller=caller,
            authenticate=authenticate,
            id=ids[0] if ids else "",
            query=query,
            operation_key=operation_key,
            request=content,
            document=document,
            headers=request.headers,
            trace=_trace(request) if endpoint.traced else None,
        )
    )
    return given if isinstance(given, Answer) else Answer(given)


def _operation_key(request: Request) -> str:
    given = request.headers.getlist("idempotency-key")
    if len(given) != 1:
        raise ApiError(ErrorCode.INVALID_ARGUMENT, "the header Idempotency-Key is required exactly once")
    return parse_key(given[0], "Idempotency-Key")


def _trace(request: Request) -> TraceContext | None:
    given = request.headers.getlist("traceparent")
    # Several of these headers together are invalid, but a `tracestate` may be divided.
    return TraceContext.read(",".join(given), ",".join(request.headers.getlist("tracestate"))) if given else None


def _query(endpoint: Endpoint, request: Request) -> dict[str, Any]:
    known = {parameter.name: parameter for parameter in endpoint.query}
    found: dict[str, Any] = {}
    for name, value in request.query_params.multi_items():
        if name not in known or name in found:
            raise InvalidValue("query", "has an unknown parameter, or the same one twice")
        found[name] = known[name].parse(value)
    return found


async def _read_body(request: Request, limits: Limits, max_bytes: int) -> bytes:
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


def _check_type(request: Request) -> None:
    """Raise ApiError UNSUPPORTED_MEDIA_TYPE if the headers do not announce uncompressed JSON in UTF-8."""
    media_type, *parameters = (part.strip().lower() for part in request.headers.get("content-type", "").split(";"))
    as_utf8 = all(parameter in {"charset=utf-8", 'charset="utf-8"', ""} for parameter in parameters)
    plain = request.headers.get("content-encoding", "identity").lower() == "identity"
    if media_type != "application/json" or not as_utf8 or not plain:
        raise ApiError(ErrorCode.UNSUPPORTED_MEDIA_TYPE, "the body must be application/json in UTF-8, not compressed")


def _too_large(max_bytes: int) -> ApiError:
    return ApiError(ErrorCode.PAYLOAD_TOO_LARGE, f"the body must not exceed {max_bytes} bytes")

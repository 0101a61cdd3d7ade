"""Create the OpenAPI 3.1 document from the definitions of the operations and their structs."""

from __future__ import annotations

import json
import re
from typing import TYPE_CHECKING, Any, Final

import msgspec

from orbit.protocol.errors import HTTP_STATUS
from orbit.protocol.http.tasks import END, ErrorBody
from orbit.protocol.json.values import KEY_PATTERN
from orbit.server.web.errors import REQUEST_ID
from orbit.server.web.http.endpoint import NAME_PATTERN

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence

    from orbit.protocol.errors import ErrorCode
    from orbit.server.web.http.endpoint import Endpoint

_RULES: Final[Mapping[str, Mapping[str, Any]]] = {
    "DeclareSchedule": {
        "oneOf": [{"required": ["cron"]}, {"required": ["every_ms"]}],
        "dependentRequired": {"zone": ["cron"]},
    },
    "QueueLimits": {
        "dependentRequired": {"start_limit": ["start_window_ms"], "start_window_ms": ["start_limit"]},
    },
    "ResolveTask": {
        "oneOf": [
            {"properties": {"outcome": {"const": "SUCCEEDED"}, "error_code": False}},
            {"properties": {"outcome": {"const": "FAILED"}, "result": False}, "required": ["error_code"]},
            {"properties": {"outcome": {"const": "CANCELLED"}, "result": False}},
        ],
    },
}
"""What the server checks about several members of a body. The structs cannot say it."""
_DESCRIPTION: Final = """\
Submit and manage tasks, and subscribe to their events.

A query parameter that an operation does not list, or the same one twice, is refused with 400. A method that a path does
not list is refused with 405; the header Allow has those that it supports. HEAD is supported wherever GET is.

Any request can name a person in the header Orbit-On-Behalf-Of, as percent-encoded UTF-8. The audit entries that it
makes then have the first 255 characters as `by` in their details. Orbit does not check this claim.

The schemas cannot say how large a body, payload, result or evidence may be, how deep it may nest, or that
retry.max_delay_ms may not be smaller than retry.initial_delay_ms."""
_REFERENCE: Final = "#/components/schemas/{name}"
_ID: Final = {"type": "string", "pattern": "^[0-9a-f]{32}$"}
_NAME: Final = {"type": "string", "pattern": NAME_PATTERN}
_REQUEST_ID: Final = {"description": "The id of this request in the server's log.", "schema": _ID, "required": True}
_HEADERS: Final = {REQUEST_ID: {"$ref": "#/components/headers/RequestId"}}
_KEY: Final = {
    "name": "Idempotency-Key",
    "in": "header",
    "required": True,
    "description": "Identifies the operation. Repeating it with the same key and content does nothing new.",
    "schema": {"type": "string", "pattern": f"^{KEY_PATTERN}$"},
}


_TRACE: Final = tuple(
    {"name": name, "in": "header", "description": description, "schema": {"type": "string"}}
    for name, description in (
        (
            "traceparent",
            "The trace context for the task's worker and consumers (W3C Trace Context). Ignored if invalid.",
        ),
        ("tracestate", "Belongs to traceparent. Ignored if invalid."),
    )
)


def document(endpoints: Sequence[Endpoint]) -> dict[str, Any]:
    """Create the document."""
    structs: set[type[msgspec.Struct]] = {ErrorBody}
    for endpoint in endpoints:
        structs.update(struct for struct in (endpoint.request, endpoint.response) if struct is not None)
    ordered = sorted(structs, key=lambda struct: struct.__name__)
    references, components = msgspec.json.schema_components(ordered, ref_template=_REFERENCE)
    schemas = dict(zip(ordered, references, strict=True))
    for name, rules in _RULES.items():
        components[name] |= rules
    paths: dict[str, dict[str, Any]] = {}
    for endpoint in endpoints:
        paths.setdefault(endpoint.path, {})[endpoint.method.lower()] = _operation(endpoint, schemas)
    return {
        "openapi": "3.1.0",
        "info": {
            "title": "Orbit",
            "version": "1",
            "description": _DESCRIPTION,
        },
        "paths": paths,
        "components": {
            "headers": {"RequestId": _REQUEST_ID},
            "schemas": _for_every_engine(components),
            "securitySchemes": {"bearer": {"type": "http", "scheme": "bearer"}},
        },
        "security": [{"bearer": []}],
    }


def text(endpoints: Sequence[Endpoint]) -> str:
    """Create the document as the text of `docs/openapi.json`."""
    return json.dumps(document(endpoints), indent=2, ensure_ascii=False) + "\n"


def _for_every_engine(schema: Any) -> Any:
    """Replace the end of Python's patterns by the one that JSON Schema has."""
    if isinstance(schema, list):
        return [_for_every_engine(item) for item in schema]
    if not isinstance(schema, dict):
        return schema
    return {
        name: value.removesuffix(END) + "$" * value.endswith(END)
        if name == "pattern" and isinstance(value, str)
        else _for_every_engine(value)
        for name, value in schema.items()
    }


def _operation(endpoint: Endpoint, schemas: dict[Any, dict[str, Any]]) -> dict[str, Any]:
    permission = ", ".join(f"`{name}`" for name in endpoint.permissions) or "any credential"
    if endpoint.instead is not None:
        permission += f" or `{endpoint.instead}`"
    operation: dict[str, Any] = {
        "operationId": endpoint.name,
        "summary": endpoint.summary,
        "description": f"Permission: {permission}.\n\n{endpoint.description}".rstrip(),
        "responses": _responses(endpoint, schemas),
    }
    parameters = [
        {"name": name, "in": "path", "required": True, "schema": _NAME if name == "name" else _ID}
        for name in re.findall(r"\{(\w+)\}", endpoint.path)
    ]
    parameters += [
        {"name": parameter.name, "in": "query", "description": parameter.description, "schema": dict(parameter.schema)}
        for parameter in endpoint.query
    ]
    if endpoint.keyed:
        parameters.append(_KEY)
    if endpoint.traced:
        parameters += _TRACE
    if parameters:
        operation["parameters"] = parameters
    if endpoint.request is not None:
        operation["requestBody"] = {
            "required": not endpoint.body_optional,
            "content": {"application/json": {"schema": schemas[endpoint.request]}},
        }
    return operation


def _responses(endpoint: Endpoint, schemas: dict[Any, dict[str, Any]]) -> dict[str, Any]:
    done = {"headers": _HEADERS, "content": {"application/json": {"schema": schemas[endpoint.response]}}}
    responses: dict[str, Any] = {
        "200": {"description": "Success, now or before." if endpoint.keyed else "Success.", **done}
    }
    if endpoint.creates:
        responses["201"] = {"description": "Created.", **done}
    for status, codes in _by_status(endpoint.refusals):
        responses[str(status)] = {
            "description": " or ".join(codes),
            "headers": _HEADERS,
            "content": {"application/json": {"schema": schemas[ErrorBody]}},
        }
    return responses


def _by_status(codes: Iterable[ErrorCode]) -> list[tuple[int, list[str]]]:
    found: dict[int, list[str]] = {}
    for code in sorted(codes):
        found.setdefault(HTTP_STATUS[code], []).append(code.value)
    return sorted(found.items())

"""Generate the reference of HTTP operations from the server's routes and its OpenAPI document."""

import json
from collections.abc import Iterator

from docs.site.schemas import Schema, sections, table, type_of
from orbit.protocol.errors import HTTP_STATUS
from orbit.server.web.http import openapi, routes


def render() -> str:
    """Return Markdown with a section for each operation and each schema."""
    document = json.loads(openapi.text(routes.ENDPOINTS))
    blocks = [document["info"]["description"], "## Operations"]
    for endpoint in routes.ENDPOINTS:
        blocks.append(f"### `{endpoint.method} {endpoint.path}`")
        blocks += _operation(document["paths"][endpoint.path][endpoint.method.lower()])
    blocks += ["## Statuses of errors", _statuses(), "## Schemas"]
    blocks += sections(dict(sorted(document["components"]["schemas"].items())))
    return "\n\n".join(blocks)


def _operation(operation: Schema) -> Iterator[str]:
    yield operation["summary"]
    yield operation["description"]
    if parameters := operation.get("parameters"):
        yield table(parameters)
    if body := operation.get("requestBody"):
        yield f"Request body{'' if body.get('required') else ' (optional)'}: {_content(body)}"
    for status, response in operation["responses"].items():
        if status.startswith("2"):
            yield f"Response {status}: {_content(response)}. {response['description']}"


def _statuses() -> str:
    rows = sorted(f"| {status} | `{code}` |" for code, status in HTTP_STATUS.items())
    return "\n".join(["| status | code |", "| --- | --- |", *rows])


def _content(message: Schema) -> str:
    return type_of(message["content"]["application/json"]["schema"])

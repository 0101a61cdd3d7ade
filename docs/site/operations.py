"""Generate the reference of HTTP operations from the server's routes and its OpenAPI document."""

import json
from collections.abc import Iterator
from typing import Any

from orbit.server.web.http import openapi, routes

Schema = dict[str, Any]
_CONSTRAINTS = ("default", "minimum", "maximum", "minLength", "maxLength", "minItems", "maxItems", "maxProperties")


def render() -> str:
    """Return Markdown with a section for each operation and each schema."""
    document = json.loads(openapi.text(routes.ENDPOINTS))
    blocks = ["## Operations"]
    for endpoint in routes.ENDPOINTS:
        blocks.append(f"### `{endpoint.method} {endpoint.path}`")
        blocks += _operation(document["paths"][endpoint.path][endpoint.method.lower()])
    blocks.append("## Schemas")
    for name, schema in sorted(document["components"]["schemas"].items()):
        blocks += [f"### {name}", schema.get("description", "")]
        fields = [
            {"name": field, "schema": value, "required": field in schema.get("required", ())}
            for field, value in schema.get("properties", {}).items()
        ]
        blocks.append(_table(fields) if fields else _type(schema))
    return "\n\n".join(blocks)


def _operation(operation: Schema) -> Iterator[str]:
    yield operation["summary"]
    yield operation["description"]
    if parameters := operation.get("parameters"):
        yield _table(parameters)
    if body := operation.get("requestBody"):
        yield f"Request body{'' if body.get('required') else ' (optional)'}: {_content(body)}"
    for status, response in operation["responses"].items():
        if status.startswith("2"):
            yield f"Response {status}: {_content(response)}. {response['description']}"


def _content(message: Schema) -> str:
    return _type(message["content"]["application/json"]["schema"])


def _table(fields: list[Schema]) -> str:
    rows = ["| name | type | required | notes |", "| --- | --- | --- | --- |"]
    for field in fields:
        schema = field["schema"]
        name = f"`{field['name']}`" + (f" ({field['in']})" if "in" in field else "")
        description = field.get("description", schema.get("description", "")).replace("\n", " ")
        limits = ", ".join(f"{key} `{json.dumps(schema[key])}`" for key in _CONSTRAINTS if key in schema)
        rows.append(f"| {name} | {_type(schema)} | {'yes' if field.get('required') else ''} | {description} {limits} |")
    return "\n".join(rows)


def _type(schema: Schema) -> str:
    if "$ref" in schema:
        name = schema["$ref"].rpartition("/")[2]
        return f"[{name}](#{name.lower()})"
    if "enum" in schema:
        return ", ".join(f"`{value}`" for value in schema["enum"])
    if "items" in schema:
        return f"array of {_type(schema['items'])}"
    if choices := schema.get("anyOf", schema.get("oneOf")):
        return " or ".join(map(_type, choices))
    kinds = schema.get("type", "any JSON")
    return kinds if isinstance(kinds, str) else " or ".join(kinds)

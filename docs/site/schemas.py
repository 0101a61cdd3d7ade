"""Render JSON Schema as Markdown, for the HTTP operations and the WebSocket messages."""

import json
from collections.abc import Iterator
from importlib.resources import files
from typing import Any

Schema = dict[str, Any]
_CONSTRAINTS = ("default", "minimum", "maximum", "minLength", "maxLength", "minItems", "maxItems", "maxProperties")


def render(file_name: str) -> str:
    """Return Markdown with a section for each definition in a subprotocol's schema."""
    document = json.loads(files("orbit.protocol").joinpath(file_name).read_text("utf-8"))
    return "\n\n".join(["## Definitions", *sections(document["$defs"]), "## About the schema", document["description"]])


def sections(definitions: dict[str, Schema]) -> Iterator[str]:
    """Yield the heading, the description and the fields or the type of each definition."""
    for name, schema in definitions.items():
        yield f"### {name}"
        yield schema.get("description", "")
        fields = list(_fields(schema))
        yield table(fields) if fields else f"{type_of(schema)} {_limits(schema)}"
        if "pattern" in schema:
            yield f"```text\n{schema['pattern']}\n```"
        for field, others in schema.get("dependentRequired", {}).items():
            yield from (f"`{field}` requires `{other}`." for other in others)
        if fields and "oneOf" in schema:
            yield "It must also match one of these:"
            for variant in schema["oneOf"]:
                required = [*schema["required"], *variant.get("required", ())]
                yield table(list(_fields(variant | {"required": required})))


def _fields(schema: Schema, prefix: str = "") -> Iterator[Schema]:
    """Yield an object's fields in the form of OpenAPI parameters, including those of its inline objects."""
    for name, value in schema.get("properties", {}).items():
        field: Schema = {"type": "not allowed"} if value is False else value
        yield {"name": prefix + name, "schema": field, "required": name in schema.get("required", ())}
        yield from _fields(field, f"{prefix}{name}.")
        yield from _fields(field.get("items", {}), f"{prefix}{name}[].")


def table(fields: list[Schema]) -> str:
    """Return a table with a row for each OpenAPI parameter."""
    rows = ["| name | type | required | notes |", "| --- | --- | --- | --- |"]
    for field in fields:
        schema = field["schema"]
        name = f"`{field['name']}`" + (f" ({field['in']})" if "in" in field else "")
        description = field.get("description", schema.get("description", "")).replace("\n", " ")
        required = "yes" if field.get("required") else ""
        rows.append(f"| {name} | {type_of(schema)} | {required} | {description} {_limits(schema)} |")
    return "\n".join(rows)


def _limits(schema: Schema) -> str:
    return ", ".join(f"{key} `{json.dumps(schema[key])}`" for key in (*_CONSTRAINTS, "uniqueItems") if key in schema)


def type_of(schema: Schema) -> str:
    """Describe a type, with links to the sections of the definitions that it uses."""
    if "$ref" in schema:
        name = schema["$ref"].rpartition("/")[2]
        return f"[{name}](#{name.lower()})"
    if "const" in schema:
        return f"`{json.dumps(schema['const'])}`"
    if "enum" in schema:
        return ", ".join(f"`{value}`" for value in schema["enum"])
    if "items" in schema:
        return f"array of {type_of(schema['items'])}"
    if choices := schema.get("anyOf", schema.get("oneOf")):
        return " or ".join(map(type_of, choices))
    kinds = schema.get("type", "any JSON")
    return kinds if isinstance(kinds, str) else " or ".join(kinds)

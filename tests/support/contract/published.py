"""Check that the published schema of a subprotocol accepts the frames that are really sent."""

from __future__ import annotations

import json
from typing import Any, Final, Literal

import jsonschema_rs

from orbit.protocol.events import frames as event_frames
from orbit.protocol.schemas import events_schema, worker_schema
from orbit.protocol.worker import frames as worker_frames


def _closed(schema: bytes) -> dict[str, Any]:
    """The definitions, with every object but the event closed: today's platform sends nothing that is not declared."""
    definitions: dict[str, Any] = json.loads(schema)["$defs"]
    return {
        name: node | {"additionalProperties": False} if node.get("type") == "object" and name != "event" else node
        for name, node in definitions.items()
    }


_DEFINITIONS: Final = {
    event_frames.SUBPROTOCOL: _closed(events_schema()),
    worker_frames.SUBPROTOCOL: _closed(worker_schema()),
}


def _validator(subprotocol: str, definition: str) -> jsonschema_rs.Draft202012Validator:
    whole = {"$defs": _DEFINITIONS[subprotocol], "$ref": f"#/$defs/{definition}"}
    return jsonschema_rs.Draft202012Validator(whole, validate_formats=True)


_VALIDATORS: Final = {
    (subprotocol, sender): _validator(subprotocol, f"{sender}Frame")
    for subprotocol in _DEFINITIONS
    for sender in ("client", "server")
}
_EVENT: Final = _validator(event_frames.SUBPROTOCOL, "event")


def check_frame(subprotocol: str, sender: Literal["client", "server"], data: str | bytes) -> None:
    """Assert that the schema accepts a frame from `sender`, without undeclared members, and the event in a delivery."""
    frame: Any = json.loads(data)
    assert _VALIDATORS[subprotocol, sender].is_valid(frame), f"{frame.get('type')}: the schema does not accept it"
    if frame["type"] == "event.deliver":
        for event in frame["body"].get("events") or [frame["body"]["event"]]:
            assert _EVENT.is_valid(event), "the schema does not accept the event"

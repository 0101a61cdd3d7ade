"""An import path of release a225e8d, kept for its programs. New programs import from `orbit.sdk`."""

from orbit.protocol.events.event import (
    CODE_LENGTH_MAX,
    EVENT_TYPES,
    RESULT_EVENT_TYPES,
    RULES,
    STATE_OF,
    Event,
    Presence,
    Rule,
)

__all__ = ["CODE_LENGTH_MAX", "EVENT_TYPES", "RESULT_EVENT_TYPES", "RULES", "STATE_OF", "Event", "Presence", "Rule"]

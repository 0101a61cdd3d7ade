"""The trace context of a task: the members `traceparent` and `tracestate` of the W3C recommendation Trace Context.

Orbit stores the context that came with a task, and sends it with the task's assignments and with its events. Traces are
only an aid, so an invalid context is ignored and never refuses a task. Source: https://www.w3.org/TR/trace-context/.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final, Self

from orbit.protocol.errors import InvalidValue

STATE_LENGTH_MAX: Final = 512
"""Every system must pass on at least this many characters of `tracestate`. Orbit passes on no more."""
MEMBERS: Final = frozenset({"traceparent", "tracestate"})

_STATE_MEMBERS_MAX: Final = 32
_LONG_MEMBER: Final = 128
_SAMPLED: Final = 0x01
_PARENT: Final = re.compile(r"([0-9a-f]{2})-([0-9a-f]{32})-([0-9a-f]{16})-([0-9a-f]{2})(-.*)?")
_STATE_MEMBER: Final = re.compile(r"[a-z0-9][a-z0-9_*/@-]{0,255}=[ -+\--<>-~]{0,255}[!-+\--<>-~]")


@dataclass(frozen=True, slots=True)
class TraceContext:
    """A valid trace context. `tracestate` may be empty."""

    traceparent: str
    tracestate: str = ""

    @classmethod
    def read(cls, traceparent: str, tracestate: str = "") -> Self | None:
        """Return the context, or None if `traceparent` is invalid. An invalid `tracestate` is dropped."""
        found = _PARENT.fullmatch(traceparent)
        if found is None:
            return None
        version, trace_id, parent_id, flags, more = found.groups()
        if version == "ff" or (version == "00" and more) or not int(trace_id, 16) or not int(parent_id, 16):
            return None
        if version != "00":  # of a later version, only the first flag is known to have the same meaning
            flags = f"{int(flags, 16) & _SAMPLED:02x}"
        return cls(f"00-{trace_id}-{parent_id}-{flags}", _state(tracestate))

    @classmethod
    def of_members(cls, members: Mapping[str, Any], path: str) -> Self | None:
        """Read the two optional members of an object at `path`. Raises InvalidValue if one of them is not a text."""
        if "traceparent" not in members and "tracestate" not in members:
            return None
        parent, state = members.get("traceparent", ""), members.get("tracestate", "")
        for name, value in (("traceparent", parent), ("tracestate", state)):
            if not isinstance(value, str):
                raise InvalidValue(f"{path}.{name}", "must be a text")
        return cls.read(parent, state)

    def to_members(self) -> dict[str, str]:
        """Return the members of an object, or the HTTP headers."""
        members = {"traceparent": self.traceparent}
        if self.tracestate:
            members["tracestate"] = self.tracestate
        return members

    @classmethod
    def of_text(cls, text: str | None) -> Self | None:
        """Return the context that `text` describes. None gives None."""
        return None if text is None else cls(*text.split(" ", 1))

    @property
    def text(self) -> str:
        """Both members in one text, which has at most 568 characters."""
        return f"{self.traceparent} {self.tracestate}" if self.tracestate else self.traceparent


def _state(text: str) -> str:
    """Return a `tracestate` without whitespace around its members, or nothing if it is invalid.

    If it is too long, whole members are removed: first the long ones, and then those at the end, which are the oldest.
    """
    members = [member for part in text.split(",") if (member := part.strip(" \t"))]
    names = {member.partition("=")[0] for member in members}
    if len(members) > _STATE_MEMBERS_MAX or len(names) < len(members):
        return ""
    if not all(map(_STATE_MEMBER.fullmatch, members)):
        return ""
    while len(",".join(members)) > STATE_LENGTH_MAX:
        long = [index for index, member in enumerate(members) if len(member) > _LONG_MEMBER]
        del members[long[-1] if long else -1]
    return ",".join(members)

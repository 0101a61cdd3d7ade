"""What a consumer can add to a release: when the delivery should come again, and why."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final, Self

from orbit.protocol.errors import InvalidValue
from orbit.protocol.json.members import read_flag
from orbit.protocol.json.strict import as_int

DELAY_MAX_MS: Final = 86_400_000
CAUSE_MAX: Final = 200
MEMBERS: Final = frozenset({"delay_ms", "cause", "discarded"})


@dataclass(frozen=True, slots=True)
class Delay:
    """The delivery comes again after `ms` milliseconds. `cause` is the consumer's own text, by which Orbit groups.

    `discarded` says that a person has given up the event at the consumer; see `DeliveryRecord.discarded`.
    """

    ms: int
    cause: str | None = None
    discarded: bool = False

    @classmethod
    def of_members(cls, members: dict[str, Any], path: str) -> Self | None:
        """Read the delay of an untrusted release, or return None if it has none. Raises InvalidValue."""
        if "delay_ms" not in members:
            if others := sorted(MEMBERS & members.keys()):
                raise InvalidValue(f"{path}.{others[0]}", "is only allowed with delay_ms")
            return None
        cause = parse_cause(members["cause"], f"{path}.cause") if "cause" in members else None
        discarded = read_flag(members.get("discarded", False), f"{path}.discarded")
        return cls(as_int(members["delay_ms"], f"{path}.delay_ms", 0, DELAY_MAX_MS), cause, discarded)

    def to_members(self) -> dict[str, Any]:
        """The members as they go on the wire."""
        members: dict[str, Any] = {"delay_ms": self.ms}
        if self.cause is not None:
            members["cause"] = self.cause
        if self.discarded:
            members["discarded"] = True
        return members


def parse_cause(value: object, path: str) -> str:
    """Parse a cause. Raises InvalidValue.

    This does not use `str.isprintable`, whose answer depends on the version of Unicode. A node would otherwise end the
    connection of a consumer with a newer Python.
    """
    if not isinstance(value, str) or not 1 <= len(value) <= CAUSE_MAX or any(map(_is_control, value)):
        raise InvalidValue(path, f"must be 1 to {CAUSE_MAX} characters without control characters")
    return value


def as_cause(text: str) -> str | None:
    """Make a valid cause of any text: escape what cannot be printed, and shorten it. None if the text is empty."""
    cause = "".join(
        character if character.isprintable() else ascii(character)[1:-1] for character in text[: CAUSE_MAX + 1]
    )
    return (cause if len(cause) <= CAUSE_MAX else f"{cause[: CAUSE_MAX - 1]}…") or None


def _is_control(character: str) -> bool:
    return character < " " or "\x7f" <= character <= "\x9f"

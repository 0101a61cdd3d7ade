"""Keeps the `CallProfile` of each type of task and state, for one handler in this process. No I/O."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from receiver.core.inbox.calls.profile import CallProfile

if TYPE_CHECKING:
    from orbit.protocol.events.event import Event

_MAX_PROFILES: Final = 10_000
"""Anybody who submits a task chooses its type. One that is forgotten only has its own transaction once more."""


class Profiles:
    """Each state has its own profile, because it often has its own code."""

    def __init__(self) -> None:
        self._profiles: dict[tuple[str | None, str], CallProfile] = {}

    def of(self, event: Event) -> CallProfile:
        if (profile := self._profiles.get(key := (event.handler, event.state))) is None:
            if len(self._profiles) >= _MAX_PROFILES:
                self._profiles.clear()
            profile = self._profiles[key] = CallProfile()
        return profile

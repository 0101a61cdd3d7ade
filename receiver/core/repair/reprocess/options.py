"""What a run of `receiver reprocess` was asked to do. This is stored with its position. No I/O."""

from __future__ import annotations

import shlex
from datetime import UTC, datetime
from typing import TYPE_CHECKING

import msgspec

if TYPE_CHECKING:
    from orbit.protocol.events.event import Event


class Bound(msgspec.Struct, frozen=True):
    """A time of storage, and the `text` from which it was read when the run began."""

    text: str
    time: datetime


class Options(msgspec.Struct, frozen=True):
    """A run with `tables` is a rebuild, and any other is idempotent. The tuples are sorted."""

    function: str = ""
    tables: tuple[str, ...] = ()
    only_this_receiver: bool = False
    types: tuple[str, ...] = ()
    since: Bound | None = None
    until: Bound | None = None

    def command(self, run: str) -> str:
        """Return the command that begins or continues such a run. It is equal for options that mean the same."""
        words = ["receiver", "reprocess", "--run", run, "--handler", self.function]
        words += [word for table in self.tables for word in ("--rebuild", table)] or ["--idempotent"]
        words += ["--only-this-receiver"] if self.only_this_receiver else []
        words += [word for name in self.types for word in ("--type", name)]
        for option, bound in (("--since", self.since), ("--until", self.until)):
            words += [] if bound is None else [option, bound.text]
        return shlex.join(words)

    def has_type_of(self, event: Event) -> bool:
        return not self.types or event.handler in self.types

    def chooses(self, event: Event, accepted_at: datetime) -> bool:
        stored_at = accepted_at.replace(tzinfo=UTC)
        return (
            self.has_type_of(event)
            and (self.since is None or stored_at >= self.since.time)
            and (self.until is None or stored_at < self.until.time)
        )

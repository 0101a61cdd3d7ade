"""The tasks that wait for a worker. The conventions of `tasks` hold here too."""

from __future__ import annotations

from typing import Final

from msgspec import Struct

from orbit.protocol.http.tasks import HandlerName, Name

COUNTED: Final = 10_000
"""At most this many tasks of each kind are counted."""


class DueCount(Struct, frozen=True, kw_only=True):
    """How many tasks of one kind wait, without those whose delay has not ended."""

    handler: HandlerName
    handler_version: Name
    payload_version: Name
    count: int


class DueTasks(Struct, frozen=True, kw_only=True):
    """GET /v1/due-tasks. A kind without such tasks is left out."""

    kinds: list[DueCount]

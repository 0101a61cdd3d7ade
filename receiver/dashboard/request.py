"""What a web server gives the dashboard for one request."""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import UTC, tzinfo
from typing import TYPE_CHECKING, Any, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit.mysql.pool import LanePool
    from orbit.sdk import OrbitClient
    from receiver.settings import ConsumeSettings


@dataclass(frozen=True, slots=True, kw_only=True)
class PageRequest:
    """A request of somebody who may look. The server has checked the `csrf` field of a POST.

    `path` is relative to the first page, and `fields` has the query and the form. `csrf` is the name and the value of
    the field that each form must send. `read_only_reason` tells a person without `may_change` why there are no buttons.
    `machinery` has further pages of the same server, as titles by their links. Each change is added to `change_log`.
    Times are shown in `zone`.
    """

    path: str
    fields: Mapping[str, str] = field(repr=False)
    is_post: bool = False
    user: str = ""
    may_change: bool = False
    read_only_reason: str = ""
    csrf: tuple[str, str] = field(default=("", ""), repr=False)
    machinery: Mapping[str, str] = field(default_factory=dict)
    zone: tzinfo = UTC
    change_log: list[str] = field(default_factory=list)


class Connections(NamedTuple):
    """`settings` have their subscription, and `client` acts on behalf of the user.

    In a running receiver, `instance` has its checks, in the form that `survey` takes.
    """

    settings: ConsumeSettings
    client: OrbitClient
    lanes: LanePool
    instance: dict[str, Any]


class Unavailable(Exception):
    """There are no connections. The message tells the visitor why, and has no secret."""

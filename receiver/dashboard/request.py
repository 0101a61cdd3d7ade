"""The types that a web server passes to the dashboard for one request.

Django's admin, the ASGI app and our own servers each translate their own request into a `PageRequest`, so the
views in this package depend on no framework.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import UTC, tzinfo
from typing import TYPE_CHECKING, Any, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit.mysql.pool import LanePool
    from orbit.sdk import OrbitClient, OrbitError
    from receiver.core.settings import ConsumeSettings


@dataclass(frozen=True, slots=True, kw_only=True)
class PageRequest:
    """A request by a user who may see the dashboard. The server has already checked the CSRF token of a POST.

    path               relative to the dashboard's first page
    fields             the query string and the form
    read_only_reason   tells a user without `may_change` why there are no buttons
    csrf               the name and the value of the field that each form must send
    machinery          the titles of the pages that only our own servers have, by their links
    failed_attempts    how often a running receiver could not store an event in the last 15 minutes
    zone               the time zone in which times are shown
    orbit_deadline     when a view that can do without Orbit stops waiting for it, by the event loop's clock
    change_log         the views append a line for each change, which the server can write to its audit log
    """

    path: str
    fields: Mapping[str, str] = field(repr=False)
    is_post: bool = False
    user: str = ""
    may_change: bool = False
    read_only_reason: str = ""
    csrf: tuple[str, str] = field(default=("", ""), repr=False)
    machinery: Mapping[str, str] = field(default_factory=dict)
    failed_attempts: int = 0
    zone: tzinfo = UTC
    orbit_deadline: float | None = None
    change_log: list[str] = field(default_factory=list)

    @property
    def wants_documents(self) -> bool:
        """Whether the user has asked for payloads, results and messages."""
        return "documents" in self.fields


class Connections(NamedTuple):
    """What a view reads from: Orbit's `client`, which acts on behalf of the user, and the database pool `lanes`.

    `settings` include the subscription's id, unless `lookup_error` says why Orbit has not named it. In a running
    receiver, `instance` has its readiness checks, in the form that `receiver.core.observe.survey.run_survey` takes.
    Elsewhere it is empty.
    """

    settings: ConsumeSettings
    client: OrbitClient
    lanes: LanePool
    instance: dict[str, Any]
    lookup_error: OrbitError | None = None


class Unavailable(Exception):
    """The dashboard cannot connect or act now. The message tells the user why, and contains no secret."""

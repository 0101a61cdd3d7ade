"""The identity behind a request. `access` finds it from a token, and the services check and record it."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Caller:
    """An authenticated credential. `on_behalf_of` is the person for whom it claims to act, for the audit alone."""

    credential_id: str
    application_id: str
    namespace_id: str
    queue_id: str
    permissions: frozenset[str]
    on_behalf_of: str | None = None

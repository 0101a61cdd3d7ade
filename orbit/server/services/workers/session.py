"""What a node keeps in memory about one connected worker. `instances` begins a session and updates it."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from orbit.server.decide.backlog import Backlog, KeyWalk

if TYPE_CHECKING:
    from orbit.protocol.json.values import Secret
    from orbit.protocol.worker.frames import Capability
    from orbit.server.decide import queue_names


@dataclass(slots=True, kw_only=True)
class Session:
    """One session of an instance, for one connection.

    The first capacity sets `groups` and `kinds_by_name`. `paused_names` is the queue's column as it was last read, and
    `backlog` is replaced when one of these three changes. Workers with the same `registration` can run the same tasks.
    """

    instance_id: str
    revision: int
    queue_id: str
    capacity_max: int
    capabilities: tuple[Capability, ...]
    concurrency_keys: bool
    cancellation_notifications: bool
    registration: str
    secret: Secret = field(repr=False)
    backlog: Backlog = field(repr=False, compare=False)
    key_walk: KeyWalk = field(default_factory=KeyWalk, compare=False)
    groups: tuple[int, ...] = field(default=(), compare=False)
    kinds_by_name: queue_names.KindsByName = field(default_factory=dict, repr=False, compare=False)
    paused_names: str | None = field(default=None, compare=False)

    def lease_secret(self, attempt_id: str) -> Secret:
        """Calculate the secret of an attempt. The database only has its digest, so this is done again in each
        session."""
        return self.secret.derive(f"lease {attempt_id}")

"""The base of a feature's part in deleting old rows.

Some rows hold tasks back, and others are held by tasks. So a cleaner works before and after the core deletes tasks.
Before, the order is receipts, Celery, flows, which is the reverse of that in `receiver.features`: receipts keep the
outbox rows of their whole history, and a large message must be found in the outbox before any row leaves that. After,
it is flows, Celery, receipts: a chord that is given up frees its large messages.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from receiver import features

if TYPE_CHECKING:
    from receiver.core.command.pruning import PruneRun
    from receiver.core.retention.removal import Cutoffs
    from receiver.core.retention.retention import RetentionJob


class Cleaner:
    """Each method does nothing here. They raise RepairRefused, OrbitError and DatabaseError, and are safe to cancel."""

    async def before_sweep(self, job: RetentionJob, cutoffs: Cutoffs) -> None:
        """Delete what would hold old tasks back in a worker's pass."""

    async def after_sweep(self, job: RetentionJob, cutoffs: Cutoffs, *, thorough: bool) -> None:
        """Delete what those tasks have left."""

    async def remove_expired(self, job: RetentionJob) -> None:
        """Delete rows that have a period of their own, even if no retention is set. This logs its errors."""

    async def before_prune(self, run: PruneRun) -> None:
        """Do for `receiver prune` what `before_sweep` does."""

    async def after_prune(self, run: PruneRun) -> None:
        """Do for `receiver prune` what `after_sweep` does."""


def load_cleaners() -> list[Cleaner]:
    """Return the cleaners in their order before the core's work."""
    return [cleaner for feature in reversed(features.installed()) if (cleaner := feature.cleaner())]

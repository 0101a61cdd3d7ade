"""Fill in the closings and gaps that nodes of 0.13.0 have stored after the revision 0052."""

from __future__ import annotations

from orbit.server.records.migrations.versions import r0052_subscriptions_filled

revision = "0056"
down_revision = "0055"


def upgrade() -> None:
    """Run that revision again."""
    r0052_subscriptions_filled.upgrade()

"""Fill in the held, missed and discarded deliveries that nodes of 0.13.0 have stored after the revision 0053."""

from __future__ import annotations

from orbit.server.records.migrations.versions import r0053_deliveries_filled

revision = "0057"
down_revision = "0056"


def upgrade() -> None:
    """Run that revision again."""
    r0053_deliveries_filled.upgrade()

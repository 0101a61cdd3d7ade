"""Create the orders."""

import sqlalchemy as sa
from alembic import op

revision = "0001"
down_revision = None


def upgrade() -> None:
    op.create_table(
        "orders",
        sa.Column("order_key", sa.String(128, collation="utf8mb4_bin"), primary_key=True),
        sa.Column("cents", sa.Integer, nullable=False),
        sa.Column("state", sa.String(32), nullable=False),
    )

"""The shop's tables. They are in the receiver's database, so that one transaction can change both."""

import os
from datetime import datetime
from typing import Any

from sqlalchemy import JSON, URL, String, func, make_url
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column


def database_url(driver: str) -> URL:
    """SHOP_DSN is for the shop's own account. In a sandbox, the receiver's will do."""
    return make_url(os.environ.get("SHOP_DSN") or os.environ["ORBIT_RECEIVER_DSN"]).set(drivername=f"mysql+{driver}")


class Base(DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "orders"

    order_key: Mapped[str] = mapped_column(String(128, collation="utf8mb4_bin"), primary_key=True)
    cents: Mapped[int]
    state: Mapped[str] = mapped_column(String(32), default="NEW")


class Message(Base):
    """A task or a webhook that is still to be sent. Its recipient recognises a repetition by `key`."""

    __tablename__ = "outbox"

    kind: Mapped[str] = mapped_column(String(16), primary_key=True)
    key: Mapped[str] = mapped_column(String(128, collation="utf8mb4_bin"), primary_key=True)
    body: Mapped[dict[str, Any]] = mapped_column(JSON)
    failures: Mapped[int] = mapped_column(default=0)
    due_at: Mapped[datetime] = mapped_column(default=func.utc_timestamp(), index=True)

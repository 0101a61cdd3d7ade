"""The shop's tables. They are in the receiver's database, so that one transaction can change both."""

import os

from sqlalchemy import URL, String, make_url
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

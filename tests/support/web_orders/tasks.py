"""The order, and its task, whose effect would show if it were repeated."""

import os
from pathlib import Path
from threading import Event

from celery import Celery
from sqlalchemy import create_engine, make_url, text
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, sessionmaker

from receiver import once

URL = make_url(os.environ["ORBIT_RECEIVER_DSN"]).set(drivername="mysql+pymysql", query={})
FOLDER = Path(os.environ["SITE_FOLDER"])

Session = sessionmaker(create_engine(URL))
app = Celery("web_orders", broker_transport="receiver.celery:Transport")


class Base(DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)


def wait_for_kill(point, order_id):
    """If the test has armed this point, the first task to reach it stays there."""
    try:
        (FOLDER / f"armed.{point}").rename(FOLDER / f"reached.{point}.{order_id}.{os.getpid()}")
    except FileNotFoundError:
        return
    Event().wait()


def add_shipment(order_id, session):
    session.execute(text("INSERT INTO shipments VALUES (:id, :pid)"), {"id": order_id, "pid": os.getpid()})
    wait_for_kill("before_commit", order_id)


@app.task(acks_late=True)
def ship(order_id):
    once(add_shipment, session=Session)(order_id)
    wait_for_kill("after_commit", order_id)

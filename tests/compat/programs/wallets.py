"""Tasks with `once` as they were written for 0.8.0 and 0.9.0. Each retries in the queue "second".

The arguments name the tasks to send. SHOP_HAS_KEYS stands for a deploy that gives `book` a key.
"""

import enum
import os
import sys
from dataclasses import dataclass
from datetime import date

from celery import Celery
from kombu import Queue
from pydantic import BaseModel, SecretStr
from sqlalchemy import NullPool, create_engine, text
from sqlalchemy.exc import NoResultFound
from sqlalchemy.orm import sessionmaker

from receiver import once

app = Celery("shop", broker_transport="receiver.celery:Transport", backend="receiver.celery:Backend")
app.conf.task_default_queue = "first"
app.conf.task_queues = [Queue(name, routing_key=name) for name in ("first", "second")]
Session = sessionmaker(create_engine(os.environ["SHOP_DSN"].replace("mysql:", "mysql+pymysql:"), poolclass=NullPool))
LATER = {"countdown": 0, "queue": "second"}


class Status(enum.Enum):
    PAID = "paid"


@dataclass
class Report:
    details: dict


class Login(BaseModel):
    password: SecretStr


def note(session, name):
    session.execute(text("INSERT INTO runs VALUES (:name, '')"), {"name": name})


@once(session=Session)
def add_to_wallet(session):
    session.execute(text("SELECT 1 FROM runs WHERE name = 'wallet: +100'")).one()
    note(session, "wallet: +100")


@once(session=Session)
def open_wallet(session):
    note(session, "wallet: +100")


@app.task(name="wallet", bind=True, acks_late=True)
def wallet(self):
    try:
        add_to_wallet()
    except NoResultFound:
        open_wallet()
    if not self.request.retries:
        raise self.retry(**LATER)


@once(session=Session, key="report")
def report(session) -> Report:
    note(session, "ignored: report")
    return Report({"day": date(2026, 12, 31)})


@once(session=Session, key="login")
def login(session) -> Login:
    note(session, "ignored: login")
    return Login(password="only for tests")


@app.task(name="ignored", bind=True)
def ignored(self):
    report()
    login()
    if not self.request.retries:
        raise self.retry(**LATER)


@once(session=Session)
def pay(session):
    note(session, "returned: paid")
    return {"status": Status.PAID}


@app.task(name="returned", bind=True)
def returned(self):
    value = pay()
    if not self.request.retries:
        raise self.retry(**LATER)
    return value


@once(session=Session, **{"key": "book"} if "SHOP_HAS_KEYS" in os.environ else {})
def book(session, *, is_down):
    if is_down:
        raise ConnectionError
    note(session, "booking: booked")


@once(session=Session)
def record_failure(session):
    note(session, "booking: failure")


@app.task(name="booking", bind=True)
def booking(self):
    try:
        book(is_down=not self.request.retries)
    except Exception as error:  # noqa: BLE001 - as tasks do
        record_failure()
        self.retry(exc=error, **LATER)


if __name__ == "__main__":
    if "DJANGO_SETTINGS_MODULE" in os.environ:
        import django

        django.setup()
    for name in sys.argv[1:]:
        app.tasks[name].apply_async(task_id=name)

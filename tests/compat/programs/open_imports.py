"""A user's Celery app with `once`, which 0.8.0 has added. It writes with SQLAlchemy, and in a project also with Django.

A worker with SHOP_STOPS_HALFWAY leaves each import half done: it waits for a deploy, or retries in the queue "second".
Each call of a step notes its name, and an import's last row lists the values that have not come back as they should.
`BATCH ORM,ORM KIND...` sends imports. The kinds "checked" and "changed" need 0.9.0.
"""

import enum
import itertools
import os
import sys
import time as clock
from collections import Counter
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from pathlib import Path
from typing import Any
from uuid import UUID

from celery import Celery, Task
from kombu import Queue
from pydantic import BaseModel, SecretStr
from sqlalchemy import NullPool, create_engine, text
from sqlalchemy.orm import sessionmaker

import receiver.celery
from receiver import once

WITH_DJANGO = "DJANGO_SETTINGS_MODULE" in os.environ
STOPS_HALFWAY = "SHOP_STOPS_HALFWAY" in os.environ
VERSION = Path(receiver.__file__).parents[1].name
ORDER = UUID("0193a1f0-7c1e-7000-8000-000000000007")
NOON = datetime(2026, 12, 31, 12, 0, 0, 7, tzinfo=timezone(timedelta(hours=8)))

app = Celery("shop", broker_transport="receiver.celery:Transport", backend="receiver.celery:Backend")
app.conf.task_default_queue = "first"
app.conf.task_queues = [Queue(name, routing_key=name) for name in ("first", "second")]
engine = create_engine(
    os.environ["SHOP_DSN"].replace("mysql://", "mysql+pymysql://"), isolation_level="READ COMMITTED", poolclass=NullPool
)
Session = sessionmaker(engine)


class Region(enum.Enum):
    EAST = "east"


@dataclass
class Line:
    """Its fields are in alphabetical order, because only some versions sort the keys of its plain JSON."""

    day: date
    price: Decimal


class Invoice(BaseModel):
    order: UUID
    lines: list[Line]


class Patch(BaseModel):
    price: int = 0
    stock: int = 0


class Login(BaseModel):
    password: SecretStr


LINE = Line(date(2026, 12, 31), Decimal("9.90"))
INVOICE = Invoice(order=ORDER, lines=[LINE])
CONTENT = [{"order": ORDER, "at": NOON, "价格": Decimal("9.90")}]


def note(name, session=None):
    if session is not None:
        session.execute(text("INSERT INTO runs VALUES (:name, :version)"), {"name": name, "version": VERSION})
        return
    from django.db import connection

    with connection.cursor() as cursor:
        cursor.execute("INSERT INTO runs VALUES (%s, %s)", [name, VERSION])


def save(name, value, session=None):
    note(name, session)
    return value


def save_line(name, value, session=None) -> Line:
    return save(name, value, session)


def save_lines(name, value, session=None) -> list[Line]:
    return save(name, value, session)


def save_invoice(name, value, session=None) -> Invoice:
    return save(name, value, session)


def save_mixed(name, value, session=None) -> tuple[Line, Any]:
    return save(name, value, session)


def save_patch(name, value, session=None) -> Patch:
    return save(name, value, session)


def save_login(name, value, session=None) -> Login:
    return save(name, value, session)


def unchanged(key, value, function=save):
    return key, function, value, value


# For each step: its key, its function, what that returns, and what the task gets. The keys have every allowed type.
STEPS = {
    "none": unchanged(1, None),
    "json": unchanged("two", {"text": "结果", "numbers": [7, 2**70, 0.1, True, None], "like a tag": ["tuple", 1]}),
    "collections": unchanged(ORDER, ((1, [2]), {3}, frozenset({4}), {5: "a number", (6, 7): "a tuple"})),
    "scalars": unchanged(date(2026, 12, 31), [b"\x00\xff", Decimal("9.90"), ORDER]),
    "times": unchanged(
        NOON, [NOON, NOON.astimezone(UTC), NOON.date(), time(12, 30), timedelta(days=1, microseconds=7)]
    ),
    "long": unchanged(("价格", 7, (ORDER,)), "x" * 100_000),
    "dataclass": unchanged(Region.EAST, LINE, save_line),
    "dataclasses": unchanged("lines", [LINE, LINE], save_lines),
    "pydantic": unchanged("invoice", INVOICE, save_invoice),
    "subclass": ("counter", save, Counter(apples=2), {"apples": 2}),
    "not annotated": ("plain", save, LINE, {"day": "2026-12-31", "price": "9.90"}),
}


def once_with(orm, function, **key):
    return once(function, **key, **{"session": Session} if orm == "sqlalchemy" else {})


def first_half(name, orm):
    """Return the names of the steps whose values are wrong. `repr` also tells their types apart."""
    return [
        step
        for step, (key, function, returned, expected) in STEPS.items()
        if repr(once_with(orm, function, key=key)(f"{name}: {step}", returned)) != repr(expected)
    ]


def finish(name, orm, wrong):
    once_with(orm, save, key="last")(f"{name}: wrong are {wrong}"[:128], None)


def wait_for_a_deploy(orm):
    """At SIGTERM, `once` stops the task before its next step."""
    for number in itertools.count() if STOPS_HALFWAY else ():
        once_with(orm, lambda session=None: None, key=("waiting", number))()
        clock.sleep(0.2)


def retry_elsewhere(task):
    if STOPS_HALFWAY:
        raise task.retry(countdown=0, queue="second")


@app.task(name="shop.deployed", acks_late=True)
def deployed(name, orm):
    wrong = first_half(name, orm)
    wait_for_a_deploy(orm)
    finish(name, orm, wrong)


@receiver.celery.app_of(app).task("shop.of_app", queue_name="first", idempotent=True, max_attempts=100)
def of_the_app(arguments: list[str]):
    deployed.run(*arguments)


@app.task(name="shop.retried", bind=True)
def retried(self, name, orm):
    wrong = first_half(name, orm)
    retry_elsewhere(self)
    finish(name, orm, wrong)


@app.task(name="shop.replaced", bind=True)
def replaced(self, name, orm):
    """A replacement has its own receipts, so it can use the same key."""
    once_with(orm, save, key=1)(f"{name}: before", None)
    return self.replace(retried.si(name, orm))


def book(name, session=None) -> Line:
    return save(f"{name}: booked", LINE, session)


BOOK = {"django": once(book), "sqlalchemy": once(book, session=Session)}


@app.task(name="shop.helped", bind=True)
def helped(self, name, orm):
    line = BOOK[orm](name)
    retry_elsewhere(self)
    finish(name, orm, [] if line == LINE else ["booked"])


class RetriedAfterItsCommit(Task):
    """Stands for a crash after the COMMIT, whose next attempt the same worker would take."""

    def __call__(self, name):
        line = self.run(name)
        retry_elsewhere(self)
        finish(name, self.orm, [] if line == LINE else ["booked"])


@app.task(name="shop.whole.django", base=RetriedAfterItsCommit, orm="django")
@once
def whole_with_django(name) -> Line:
    return book(name)


@app.task(name="shop.whole.sqlalchemy", base=RetriedAfterItsCommit, orm="sqlalchemy")
@once(session=Session)
def whole_with_sqlalchemy(name, session) -> Line:
    return book(name, session)


@app.task(name="shop.item")
def item(name, orm, number):
    """Each item of a map has its own receipts. An operator retries the map."""
    line = BOOK[orm](f"{name}, item {number}")
    if number == 2:
        if STOPS_HALFWAY:
            raise LookupError("no such price")
        finish(name, orm, [] if line == LINE else ["booked"])


@contextmanager
def transaction(orm):
    """Yield the session of a new transaction, or None for Django."""
    if orm == "sqlalchemy":
        with Session.begin() as session:
            yield session
        return
    from django.db.transaction import atomic

    with atomic():
        yield None


def note_first_time(name, orm, **options):
    with transaction(orm) as session:
        arguments = () if session is None else (session,)
        if receiver.first_time(*arguments, **options):
            note(name, session)


def record_failure(name, session=None):
    note(f"{name}: failure", session)


@app.task(name="shop.checked", bind=True)
def checked(self, name, orm):
    """Leaves each kind of receipt, note and value that 0.9.0 has added."""

    def step(key, function, value):
        return once_with(orm, function, key=key, content=CONTENT)(f"{name}: {key}", value)

    mixed = (LINE, {7: Decimal("9.90")})
    is_right = {
        "enum": step("enum", save, Region.EAST) is Region.EAST,
        "mixed": repr(step("mixed", save_mixed, mixed)) == repr(mixed),
        "unset": step("unset", save_patch, Patch(price=7)).model_dump(exclude_unset=True) == {"price": 7},
    }
    try:
        step("lost", save_login, Login(password="only for tests")).model_dump()
        is_right["lost"] = STOPS_HALFWAY
    except RuntimeError as error:
        is_right["lost"] = "is a secret" in str(error)
    note_first_time(f"{name}: first_time", orm)
    note_first_time(f"{name}: first_time, key", orm, key=("价格", 7))
    note_first_time(f"{name}: first_time, content", orm, key=8, content=CONTENT)
    try:
        raise LookupError("no such price")
    except LookupError:
        once_with(orm, record_failure)(name)  # it has no key, but gets a receipt of its own
    retry_elsewhere(self)
    finish(name, orm, [key for key, right in is_right.items() if not right])


@app.task(name="shop.changed", bind=True)
def changed(self, name, orm):
    """Its second attempt has other content, and must fail. After that, only a plain transaction can commit."""
    try:
        once_with(orm, book, key=1, content=CONTENT if STOPS_HALFWAY else "other rows")(name)
    except RuntimeError as error:
        with transaction(orm) as session:
            note(f"{name}: wrong are {[] if 'other content' in str(error) else ['error']}", session)
        raise
    retry_elsewhere(self)


def send(kind, name, orm):
    if kind == "app" and WITH_DJANGO:
        from django.db.transaction import atomic

        with atomic():
            of_the_app.submit([name, orm])
    elif kind == "app":
        with engine.begin() as connection:
            connection.execute(of_the_app.statement([name, orm]))
    elif kind == "whole":
        app.tasks[f"shop.whole.{orm}"].delay(name)
    elif kind == "map":
        item.starmap([(name, orm, 1), (name, orm, 2)]).delay()
    else:
        app.tasks[f"shop.{kind}"].delay(name, orm)


if __name__ == "__main__":
    if WITH_DJANGO:
        import django

        django.setup()
    batch, orms, *kinds = sys.argv[1:]
    for orm, kind in itertools.product(orms.split(","), kinds):
        send(kind, f"{batch}, {orm}, {kind}", orm)

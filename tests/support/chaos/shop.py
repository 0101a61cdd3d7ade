"""The application of a run: its tables, the transaction of an order, and handlers for the results."""

from sqlalchemy import CHAR, ForeignKey, NullPool, String, create_engine
from sqlalchemy.dialects import mysql
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, relationship
from sqlalchemy.schema import CreateTable

from orbit.sandbox.mysql.server import admin_cursor
from receiver import Router, outbox
from tests.support.chaos.orders import first_task, second_tasks

HANDLERS = {
    "orm": {"RECEIVER_HANDLER": f"{__name__}:on_result"},
    "batch": {"RECEIVER_HANDLER": f"{__name__}:batches"},
    "queued": {"RECEIVER_HANDLER": f"{__name__}:queue_writes"},
    "django": {"DJANGO_SETTINGS_MODULE": "tests.support.django_site.settings"},
    "app": {"RECEIVER_HANDLER": "tests.support.chaos.app:app"},
    "processes": {"RECEIVER_HANDLER": "tests.support.chaos.unruly_app:app"},
}
"""The receivers' variables for each kind of handler."""


class Base(DeclarativeBase):
    pass


class Order(Base):
    """One for each task. It counts the task's results."""

    __tablename__ = "orders"
    task_id: Mapped[str] = mapped_column(CHAR(32), primary_key=True)
    state: Mapped[str] = mapped_column(String(32))
    results: Mapped[int]


class Booking(Base):
    """One for each applied event. `event_id` is not unique, so that MySQL does not hide a second row."""

    __tablename__ = "bookings"
    number: Mapped[int] = mapped_column(primary_key=True)
    event_id: Mapped[str] = mapped_column(CHAR(32))
    task_id: Mapped[str] = mapped_column(ForeignKey(Order.task_id))
    order: Mapped[Order] = relationship()


class Placed(Base):
    """One for each order that the application has committed."""

    __tablename__ = "placed"
    number: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)


def engine_of(dsn):
    return create_engine(dsn.render().replace("mysql:", "mysql+pymysql:", 1).partition("?")[0], poolclass=NullPool)


def place(engine, number, *, commit):
    """Write an order with its first task. Raises DBAPIError, also if the COMMIT may have happened."""
    with Session(engine) as session:
        session.add(Placed(number=number))
        session.flush()
        session.execute(outbox.task(**first_task(number)))
        if commit:
            session.commit()


def create_tables(dsn):
    with admin_cursor(dsn) as cursor:
        for table in Base.metadata.sorted_tables:
            cursor.execute(str(CreateTable(table).compile(dialect=mysql.dialect())))


async def book(session, event):
    """Count and book a result. The flush is left to the receiver."""
    order = await session.get(Order, event.task_id, with_for_update=True) or Order(task_id=event.task_id, results=0)
    order.state = event.state
    order.results += 1
    session.add(Booking(event_id=event.event_id, order=order))


async def on_result(transaction, event):
    await book(transaction.session, event)
    for task in second_tasks(event):
        await transaction.session.execute(outbox.task(**task))


async def queue_writes(transaction, event):
    """The same with `execute_later`. Each statement needs the row of the first."""
    row = {"task_id": event.task_id, "state": event.state, "event_id": event.event_id}
    transaction.execute_later(
        "INSERT INTO orders VALUES (:task_id, :state, 0) ON DUPLICATE KEY UPDATE state = :state", row
    )
    transaction.execute_later("UPDATE orders SET results = results + 1 WHERE task_id = :task_id", row, must_match=True)
    transaction.execute_later("INSERT INTO bookings (event_id, task_id) VALUES (:event_id, :task_id)", row)
    for task in second_tasks(event):
        transaction.execute_later(outbox.task(**task))


batches = Router()


@batches.on("*", batch=True)
async def on_results(transaction, events):
    """The same with two statements for all events."""
    rows = [{"task_id": one.task_id, "state": one.state, "event_id": one.event_id} for one in events]
    order = mysql.insert(Order).values(results=1)
    order = order.on_duplicate_key_update(state=order.inserted.state, results=Order.results + 1)
    await transaction.execute(order, [{name: row[name] for name in ("task_id", "state")} for row in rows])
    await transaction.execute("INSERT INTO bookings (event_id, task_id) VALUES (:event_id, :task_id)", rows)
    for task in (task for event in events for task in second_tasks(event)):
        await transaction.execute(outbox.task(**task))

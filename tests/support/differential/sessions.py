"""Random programs of an application with SQLAlchemy: its listeners, its sessions, and connections of its engine."""

import random
from contextlib import suppress
from typing import NamedTuple

import sqlalchemy as sa
from sqlalchemy.orm import DeclarativeBase, mapped_column, sessionmaker

LISTENERS = ("mail", "audit", "actor of the pool", "actor of the engine", "audit of the engine")
INSIDE = ("add", "add", "flush", "core", "read", "nested")
STEPS = (*INSIDE, "delete", "commit", "commit", "rollback", "other session", "engine reads", "engine writes", "options")


class Base(DeclarativeBase):
    pass


class Entry(Base):
    __tablename__ = "entries"
    id = mapped_column(sa.Integer, primary_key=True)
    name = mapped_column(sa.String(64))
    actor = mapped_column(sa.Integer)


class Traces(NamedTuple):
    rows: list
    found: list
    mails: list


def create_tables(engine):
    Base.metadata.create_all(engine)
    with engine.begin() as connection:
        connection.exec_driver_sql("CREATE TRIGGER signs BEFORE INSERT ON entries FOR EACH ROW SET NEW.actor = @actor")


class Program:
    """Two programs with one seed take the same steps."""

    def __init__(self, seed, url):
        self._random = choose = random.Random(seed)
        self._engine = sa.create_engine(url, isolation_level="READ COMMITTED")
        self._factory = sessionmaker(self._engine, expire_on_commit=choose.random() < 0.7)
        self._defers_listeners = choose.random() < 0.7
        self.listeners = [name for name in LISTENERS if choose.random() < 0.25]
        self.steps, self._found, self._mails = [], [], []
        self._listen()

    def run_on_own_engine(self):
        with self._factory() as session:
            self._run(session)

    def run_in_handler(self, transaction, _event):
        options = {} if self._defers_listeners else {"defer_listeners": False}
        with transaction.join(self._factory, **options) as session:
            self._run(session)

    def take_traces(self):
        """Return what the program has left, and remove its rows."""
        connection = self._engine.raw_connection()
        with connection.cursor() as cursor:
            cursor.execute("SELECT name, actor FROM entries ORDER BY id")
            rows = list(cursor.fetchall())
            cursor.execute("DELETE FROM entries")
        connection.commit()
        connection.close()
        self._engine.dispose()
        return Traces(rows, self._found, self._mails)

    def _run(self, session):
        for _ in range(self._random.randint(1, 10)):
            self._step(session, self._random.choice(STEPS))
        session.commit()
        if self._random.random() < 0.5:
            self._step(session, self._random.choice(("read", "engine reads")))

    def _step(self, session, step):
        self.steps.append(step)
        name = f"{step} {len(self.steps)}"
        match step:
            case "add":
                session.add(Entry(name=name))
            case "core":
                session.connection().execute(sa.insert(Entry).values(name=name))
            case "read":
                self._found.append(session.scalars(sa.select(Entry.name).order_by(Entry.id)).all())
            case "delete":
                if first := session.scalars(sa.select(Entry).order_by(Entry.id)).first():
                    session.delete(first)
            case "nested":
                self._savepoint(session)
            case "other session":
                with self._factory() as other:
                    other.add(Entry(name=name))
                    other.commit()
            case "engine reads":
                with session.get_bind().connect() as connection:
                    self._found.append(connection.scalars(sa.select(Entry.name).order_by(Entry.id)).all())
            case "engine writes":
                with suppress(LookupError), self._engine.begin() as connection:
                    connection.execute(sa.insert(Entry).values(name=name))
                    self._perhaps_fail()
            case "options":
                if not session.in_transaction():
                    session.connection(execution_options={"tenant": name})
                self._found.append(session.connection().get_execution_options().get("tenant"))
            case _:
                getattr(session, step)()

    def _savepoint(self, session):
        with suppress(LookupError), session.begin_nested():
            for _ in range(2):
                self._step(session, self._random.choice(INSIDE))
            self._perhaps_fail()

    def _perhaps_fail(self):
        if self._random.random() < 0.4:
            self.steps.append("fails")
            raise LookupError

    def _listen(self):
        def note(session, *_):
            session.info.setdefault("new", []).extend(each for each in session.new if "audit" not in each.name)

        def audit(session):
            session.flush()
            session.add_all(Entry(name=f"audit of {each.name}") for each in session.info.get("new", ()))

        def mail_and_forget(session):
            if not session.in_nested_transaction():
                self._mails += [each.name for each in session.info.pop("new", ())]

        def audit_commit(connection):
            connection.connection.cursor().execute("INSERT INTO entries (name) VALUES ('audit of a commit')")

        def set_actor(connection, *_):
            connection.cursor().execute("SET @actor = 7")

        def reset_actor(connection, *_):
            connection.cursor().execute("SET @actor = NULL")

        notes = [
            (self._factory, "before_flush", note),
            (self._factory, "after_commit", mail_and_forget),
            (self._factory, "after_rollback", lambda session: session.info.pop("new", None)),
        ]
        listeners = {
            "mail": notes,
            "audit": [*notes, (self._factory, "before_commit", audit)],
            "actor of the pool": [(self._engine, "checkout", set_actor), (self._engine, "checkin", reset_actor)],
            "actor of the engine": [(self._engine, "begin", lambda connection: set_actor(connection.connection))],
            "audit of the engine": [(self._engine, "commit", audit_commit)],
        }
        for listener in dict.fromkeys(each for name in self.listeners for each in listeners[name]):
            sa.event.listen(*listener)

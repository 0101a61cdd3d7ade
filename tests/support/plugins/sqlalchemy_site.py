"""An application with SQLAlchemy's ORM and some plugins."""

from importlib import import_module

from sqlalchemy import URL, create_engine, select
from sqlalchemy.orm import configure_mappers, sessionmaker

from tests.support.plugins.plugin import Plugin

_sessions = sessionmaker()


def set_up(name, dsn, folder):
    plugins = import_module(f"tests.support.plugins.with_{name}")
    plugins.keep_files_in(folder)
    configure_mappers()
    url = URL.create("mysql+pymysql", dsn.user, dsn.password, *dsn.hosts[0], dsn.database)
    engine = create_engine(url, isolation_level="READ COMMITTED")
    plugins.Base.metadata.create_all(engine)
    _sessions.configure(bind=engine)


transaction = _sessions.begin


def savepoint(session):
    return session.begin_nested()


def outside(step):
    with _sessions() as session:
        return step(session)


def in_handler(transaction, step):
    step(transaction.session)


async def in_async_handler(transaction, step):
    """Run a step as AsyncSession runs each of its own methods."""
    await transaction.session.run_sync(step)


class SQLAlchemyPlugin(Plugin):
    model: type

    @property
    def table(self):
        return self.model.__tablename__

    def create(self, session, key):
        session.add(order := self.model(id=key, state="NEW"))
        self.changed(session, order)

    def write(self, session, key, state):
        order = session.get_one(self.model, key)
        order.state = state
        self.changed(session, order)

    def changed(self, session, order):
        """Do what else belongs to a change. Nothing is flushed yet."""

    def read(self, session, key):
        return session.scalar(select(self.model.state).where(self.model.id == key))

"""The outbox with a session that sends its reads to a replica."""

import subprocess
import sys

import pytest
from sqlalchemy import Delete, Update, create_engine, text
from sqlalchemy.orm import Session, sessionmaker

from receiver import App, outbox
from tests.support.receiver.fixtures.manual_examples import engine_of

pytestmark = pytest.mark.lowest

EARLIER_SESSION = """
from sqlalchemy.orm import Session

class Routing:
    def get_bind(self, mapper=None, clause=None):
        return "primary" if self._flushing else "replica"

class RoutingSession(Routing, Session):
    pass

session = RoutingSession()
from receiver import outbox
task = outbox.task("charge", {}, key="order-1")
print(session.get_bind(clause=task), session.get_bind())
"""


@pytest.fixture
def primary(receiver):
    return engine_of(receiver.dsns.admin)


@pytest.fixture
def maker(primary):
    replica = create_engine("sqlite://")

    class RoutingSession(Session):
        def get_bind(self, mapper=None, clause=None):
            return primary if self._flushing or isinstance(clause, Update | Delete) else replica

    yield sessionmaker(class_=RoutingSession)
    replica.dispose()


def count(engine, table):
    with engine.connect() as connection:
        return connection.scalar(text(f"SELECT COUNT(*) FROM {table}"))


def test_a_task_joins_the_primarys_transaction(primary, maker):
    with maker() as session:
        session.execute(outbox.task("charge", {}, key="order-1"))
        session.rollback()
        session.execute(outbox.task("charge", {}, key="order-2"))
        assert session.scalar(text("SELECT sqlite_version()"))
        session.commit()
    assert count(primary, "receiver_outbox") == 1


def test_a_cancellation_goes_to_the_primary(primary, maker):
    @App().task("charge")
    def charge(cents: int) -> None: ...

    with maker.begin() as session:
        charge.cancel("order-1", session=session)
    assert count(primary, "receiver_revocations") == 1


def test_a_flush_may_need_a_mapper(primary):
    class ByModel(Session):
        def get_bind(self, mapper=None, clause=None):
            return mapper.class_.engine if self._flushing else primary

    with ByModel() as session, session.begin():
        session.execute(outbox.task("charge", {}, key="order-1"))
    assert count(primary, "receiver_outbox") == 1


def test_a_session_can_be_older_than_our_import():
    done = subprocess.run([sys.executable, "-c", EARLIER_SESSION], capture_output=True, text=True, check=True)
    assert done.stdout.splitlines()[-1] == "primary replica"

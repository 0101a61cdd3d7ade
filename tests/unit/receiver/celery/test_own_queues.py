"""A kombu queue of the application's own, on a connection of its Celery app."""

import re

import kombu.pools
import pytest
from celery import Celery
from kombu import Exchange, Producer, Queue, compat

QUEUE = Queue("records", Exchange("indexer"), "records")


@pytest.fixture
def app(monkeypatch):
    with Celery(set_as_current=False, broker="memory://shop:hunter2@host") as made:
        made.conf.broker_transport = "receiver.celery:Transport"
        monkeypatch.setattr("receiver.celery.apps._get_active_apps", lambda: [made])  # without those of other tests
        yield made


def publish(connection):
    Producer(connection, QUEUE.exchange, "records").publish({"id": 1}, declare=[QUEUE], retry=True)


def broadcast(connection):
    Producer(connection, Exchange("news", "fanout")).publish({"id": 1})


def take(connection):
    """As Invenio's indexer does."""
    consumer = compat.Consumer(connection, queue="records", exchange="indexer", routing_key="records")
    return [message.payload for message in consumer.iterqueue()]


def consume(connection):
    connection.Consumer(QUEUE).consume()


def purge(connection):
    QUEUE(connection).purge()


@pytest.mark.parametrize("use", [publish, broadcast, take, consume, purge])
def test_each_use_fails_with_a_line_that_reaches_the_broker(app, use):
    with app.pool.acquire(block=True) as connection, pytest.raises(OSError, match="connection_for_write") as raised:
        use(connection)
    assert "hunter2" not in str(raised.value)
    for_connection, for_pool = re.findall(r"`([^`]*connection_for_write[^`]*)`", str(raised.value))
    with eval(for_connection, {"app": app}) as connection:
        publish(connection)
    with eval(for_pool, {"app": app, "kombu": kombu}).acquire(block=True) as connection:
        assert take(connection) == [{"id": 1}]


@pytest.mark.parametrize("name", ["celery", "celeryev.1"])
def test_a_queue_of_celery_gets_other_advice(app, name):
    with app.connection() as connection, pytest.raises(OSError, match="receiver work") as raised:
        connection.Consumer(Queue(name)).consume()
    assert "connection_for_write" not in str(raised.value)

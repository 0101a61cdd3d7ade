"""Watch relays: what they send to Orbit, and which of them leads."""

import asyncio
import json
from contextlib import asynccontextmanager
from urllib.parse import urlsplit

import pytest
from sqlalchemy import NullPool
from sqlalchemy.ext.asyncio import create_async_engine

from receiver import outbox
from receiver.outbox import statement
from tests.support.processes.waiting import eventually

WAITS = "SELECT id FROM performance_schema.processlist WHERE db = DATABASE() AND info LIKE 'SELECT WAIT_FOR%%'"
_LOCKS = """
    SELECT processlist_id AS session, object_name AS name FROM performance_schema.metadata_locks
    JOIN performance_schema.threads ON thread_id = owner_thread_id
    WHERE object_name LIKE 'receiver-relay-%%' AND processlist_db = DATABASE() AND lock_status = %s
"""
SUBMIT = b"POST /v1/tasks/batch/submit"


class Gate:
    """A proxy for a node. `judge` gets each submission, and returns a status to answer instead, or None."""

    def __init__(self, node):
        self._port = urlsplit(node.base_url).port
        self._tasks = set()
        self.sent = []
        """The key of each task that has come, also of those that `judge` has refused."""
        self.judge = None
        self.lose_answers = 0
        self.hang = False
        """Whether a connection stays open after its answer was lost."""

    async def __aenter__(self):
        self._server = await asyncio.start_server(self._serve, "127.0.0.1", 0, limit=2**21)
        self.url = f"http://127.0.0.1:{self._server.sockets[0].getsockname()[1]}"
        return self

    async def __aexit__(self, *_):
        self._server.close()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def _serve(self, reader, writer):
        inner_reader, inner_writer = await asyncio.open_connection("127.0.0.1", self._port)
        losing = False

        async def up():
            nonlocal losing
            while data := await reader.read(2**20):
                if data.startswith(SUBMIT):
                    while not data.endswith(b"}]}"):
                        data += await reader.read(2**20)
                    tasks = json.loads(data.partition(b"\r\n\r\n")[2])["tasks"]
                    self.sent += [one["operation_key"] for one in tasks]
                    if self.judge and (status := await self.judge(data)):
                        writer.write(b"HTTP/1.1 %d No\r\nContent-Length: 0\r\n\r\n" % status)
                        continue
                    losing = self.lose_answers > 0
                inner_writer.write(data)

        async def down():
            while data := await inner_reader.read(2**20):
                if losing:
                    self.lose_answers -= 1
                    if self.hang:
                        await asyncio.Event().wait()
                    return
                writer.write(data)

        def close(_):
            writer.close()
            inner_writer.close()

        for way in (up, down):
            self._tasks.add(task := asyncio.create_task(way()))
            task.add_done_callback(close)


@pytest.fixture
async def gate(node):
    async with Gate(node) as made:
        yield made


@pytest.fixture
def written_elsewhere(monkeypatch):
    """The relays learn nothing of the rows that the test writes, as if it were another process."""
    monkeypatch.setattr(statement, "note_write", lambda: None)


async def locks(application, status="GRANTED"):
    """Return the sessions that have the lead, or with PENDING those that wait for it."""
    return await application.sql(_LOCKS, status)


async def leader(application, *, other_than=None, followers=0):
    """Wait until a relay leads and so many others wait for that. Return its session and the name of the lock."""
    await eventually(lambda: locks(application, "PENDING"), lambda found: len(found) >= followers)
    (found,) = await eventually(lambda: locks(application), lambda found: found and found != [other_than])
    return found


async def is_claimed(application, key):
    """Whether a waiting row is not due, as after a claim."""
    query = "SELECT due_at > UTC_TIMESTAMP(6) AS later FROM receiver_outbox WHERE operation_key = %s"
    return bool((await application.sql(query, key))[0]["later"])


def repeatable_read(application):
    """Return a connection at MySQL's default isolation level."""
    url = application.engine.url.set(drivername="mysql+aiomysql")
    return create_async_engine(url, poolclass=NullPool, isolation_level="REPEATABLE READ").connect()


@asynccontextmanager
async def gap_locked(application):
    """Stay in a transaction that has rolled back a task, so that no row can move to the end of `by_state`."""
    async with repeatable_read(application) as connection:
        await connection.execute(outbox.task("charge", 0, key="never-committed"))
        savepoint = await connection.begin_nested()
        await connection.execute(outbox.task("charge", 0, key="undone"))
        await savepoint.rollback()
        yield connection

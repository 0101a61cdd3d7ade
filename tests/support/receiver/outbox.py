"""An application that uses the outbox, and what Orbit has of it."""

import asyncio

from receiver import Receiver, outbox
from tests.support.database.admin import named_rows
from tests.support.processes.waiting import eventually
from tests.support.receiver.library import engine_of


class Application:
    def __init__(self, bench, platform, credentials, variables):
        self.sql, self.platform, self.variables = bench.sql, platform, variables
        self.queue_id = credentials["queue_id"]
        self.engine = engine_of(bench.dsns.run)

    def receiver(self, handler=None, **variables):
        return Receiver(handler, variables=self.variables | variables)

    async def commit(self, *keys, payload=0, **options):
        """Commit a task for each key."""

        def write():
            with self.engine.begin() as connection:
                for key in keys:
                    connection.execute(outbox.task("charge", payload, key=key, **options))

        await asyncio.to_thread(write)

    async def rows(self):
        return {row["operation_key"]: row for row in await self.sql("SELECT * FROM receiver_outbox")}

    async def until(self, **states):
        """Wait until the rows with these keys have these states."""
        return await eventually(
            self.rows, lambda rows: all(rows.get(key, {}).get("state") == state for key, state in states.items())
        )

    async def all_submitted(self):
        query = "SELECT operation_key, state, reason FROM receiver_outbox WHERE state <> 'submitted' LIMIT 3"
        await eventually(lambda: self.sql(query), lambda rows: not rows)

    async def tasks(self):
        """The keys of the queue's tasks in Orbit, sorted. A task that was created twice is there twice."""
        rows = await named_rows(self.platform, "SELECT operation_key FROM tasks WHERE queue_id = %s", self.queue_id)
        return sorted(row["operation_key"] for row in rows)

    async def task_id(self, key):
        """The id that Orbit has given to the task with this key."""
        query = "SELECT task_id FROM tasks WHERE queue_id = %s AND operation_key = %s"
        return (await named_rows(self.platform, query, self.queue_id, key))[0]["task_id"]

"""procrastinate's worker, with a task that does nothing, and one that pays an order. Argument: its concurrency."""

from __future__ import annotations

import asyncio
import sys
from typing import Any, Final

from bench.harness.agent import serve
from bench.harness.work import Handled
from bench.peers.procrastinate import PAY, TASK, application

POLL_S: Final = 0.002
UNFINISHED: Final = "SELECT count(*) AS jobs FROM procrastinate_jobs WHERE status IN ('todo', 'doing')"


async def main(concurrency: int) -> None:
    """Work until stdin closes."""
    app = application(concurrency)
    handled = Handled()

    async def handle(payload: dict[str, Any]) -> None:
        handled(payload)

    async def pay(key: str, **_: object) -> None:
        await app.connector.execute_query_async("UPDATE placed SET paid = TRUE WHERE order_key = %(key)s", key=key)

    app.task(name=TASK)(handle)
    app.task(name=PAY)(pay)

    async def work(tasks: int) -> dict[str, Any]:
        """Wait until this number of further jobs is finished in the database."""
        await handled.until(tasks)
        while (await app.connector.execute_query_one_async(UNFINISHED))["jobs"]:  # noqa: ASYNC110 - a database has no event
            await asyncio.sleep(POLL_S)
        return handled.answer()

    async with app.open_async():
        working = asyncio.create_task(app.run_worker_async(concurrency=concurrency, install_signal_handlers=False))
        await serve(work=work)
        working.cancel()
        await asyncio.wait([working])


if __name__ == "__main__":
    asyncio.run(main(int(sys.argv[1])))

"""An application whose requests move money between two wallets, in the database of BENCH_DSN.

A request locks its wallets in the order of their ids. So it cannot deadlock with another one, or with a single result.
"""

from __future__ import annotations

import asyncio
import os
import random
import time
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack
from queue import SimpleQueue
from typing import Any, Final

import pymysql

from bench.harness.agent import serve
from bench.harness.wallets import REQUESTS_PER_S, WALLETS, Wallets
from orbit.mysql.dsn import DSN

THREADS: Final = 8


class Application:
    """The commands. Requests arrive at random between `start` and `stop`, however slow the earlier ones are."""

    def __init__(self, dsn: DSN, stack: ExitStack) -> None:
        self._connections: SimpleQueue[pymysql.Connection[Any]] = SimpleQueue()
        host, port = dsn.hosts[0]
        for _ in range(THREADS):
            connection = pymysql.connect(
                host=host,
                port=port,
                user=dsn.user,
                password=dsn.password,
                database=dsn.database,
                init_command="SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED",
            )
            self._connections.put(stack.enter_context(connection))
        self._threads = stack.enter_context(ThreadPoolExecutor(THREADS))
        self._chance = random.Random(0)
        self._requests: list[Future[dict[str, Any]]] = []
        self._next: asyncio.TimerHandle

    async def start(self, wallets: str) -> dict[str, Any]:
        """Send the first request at once, so that even the shortest trial has one."""
        self._requests = []
        self._arrive(WALLETS[wallets], time.monotonic())
        return {}

    async def stop(self) -> dict[str, Any]:
        """Wait for the open requests. Return each request's wallets, its time, and MySQL's error code or None."""
        self._next.cancel()
        return {"requests": [request.result() for request in self._requests]}

    def _arrive(self, wallets: Wallets, due: float) -> None:
        payer = payee = wallets.at(self._chance.random())
        while payee == payer:
            payee = wallets.at(self._chance.random())
        self._requests.append(self._threads.submit(self._transfer, payer, payee, time.monotonic()))
        due += self._chance.expovariate(REQUESTS_PER_S)
        self._next = asyncio.get_running_loop().call_later(due - time.monotonic(), self._arrive, wallets, due)

    def _transfer(self, payer: int, payee: int, arrived: float) -> dict[str, Any]:
        connection, code = self._connections.get(), None
        try:
            with connection.cursor() as cursor:
                for wallet, amount in sorted([(payer, -1), (payee, 1)]):
                    cursor.execute("UPDATE wallets SET balance = balance + %s WHERE id = %s", (amount, wallet))
            connection.commit()
        except pymysql.MySQLError as error:
            code = error.args[0]
            connection.rollback()
        finally:
            self._connections.put(connection)
        return {"wallets": (payer, payee), "ms": (time.monotonic() - arrived) * 1000, "error": code}


if __name__ == "__main__":
    with ExitStack() as resources:
        application = Application(DSN.parse(os.environ["BENCH_DSN"]), resources)
        asyncio.run(serve(start=application.start, stop=application.stop))

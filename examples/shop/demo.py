"""Place three orders, and play the warehouse, whose first answer to each webhook is an error."""

import asyncio
import os
import socket
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Annotated

import httpx
import uvicorn
from fastapi import FastAPI, Header, Response

from examples.shop.app import app

ORDERS = (1, 2, 3)

warehouse = FastAPI()
webhooks: Counter[str] = Counter()
all_accepted = asyncio.Event()


@warehouse.post("/")
async def ship(idempotency_key: Annotated[str, Header()]) -> Response:
    webhooks[idempotency_key] += 1
    if sum(count > 1 for count in webhooks.values()) == len(ORDERS):
        all_accepted.set()
    return Response(status_code=503 if webhooks[idempotency_key] == 1 else 204)


@asynccontextmanager
async def serve(application: FastAPI) -> AsyncIterator[str]:
    """Serve on a free port, and yield the URL."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        server = uvicorn.Server(uvicorn.Config(application, log_level="warning", ws="none"))
        serving = asyncio.create_task(server.serve([listener]))
        try:
            yield f"http://127.0.0.1:{listener.getsockname()[1]}"
        finally:
            server.should_exit = True
            await serving


async def order_and_wait() -> None:
    async with serve(app) as url, httpx.AsyncClient(base_url=url, timeout=30) as shop:
        for number in ORDERS * 2:  # every customer clicks twice
            (await shop.put(f"/orders/{number}", json={"cents": 500 * number})).raise_for_status()
        await all_accepted.wait()
        for number in ORDERS:
            order = (await shop.get(f"/orders/{number}")).json()
            print(f"key={order['key']} state={order['state']}")
    print(f"webhooks={webhooks.total()} idempotency_keys={len(webhooks)}")


async def main() -> None:
    async with asyncio.timeout(60), serve(warehouse) as os.environ["SHOP_WEBHOOK_URL"]:
        worker = await asyncio.create_subprocess_exec("receiver", "work", "examples.shop.tasks:app", "--wait")
        try:
            await order_and_wait()
        finally:
            if worker.returncode is None:
                worker.terminate()
            await worker.wait()


if __name__ == "__main__":
    asyncio.run(main())

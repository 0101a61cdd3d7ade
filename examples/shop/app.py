"""The shop's HTTP API. The receiver and the outbox's relay run in the same process."""

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Annotated, Any

from fastapi import Body, FastAPI, HTTPException, Path, Request
from sqlalchemy.exc import IntegrityError
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine

from examples.shop.models import Message, Order, database_url
from examples.shop.outbox import relay
from examples.shop.results import on_result_with_webhook
from orbit.sdk import OrbitClient
from receiver import Receiver

Number = Annotated[int, Path(gt=0, lt=10**18)]
Cents = Annotated[int, Body(embed=True, gt=0, lt=10**9)]


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[dict[str, Any]]:
    # READ COMMITTED has no gap locks, so a slow webhook does not hold up new rows of the outbox.
    engine = create_async_engine(database_url("aiomysql"), isolation_level="READ COMMITTED", pool_recycle=600)
    sessions = async_sessionmaker(engine)
    stop = asyncio.Event()
    async with OrbitClient.from_environment(os.environ) as orbit, Receiver(on_result_with_webhook) as receiver:
        sending = asyncio.create_task(relay(sessions, orbit, os.environ["SHOP_WEBHOOK_URL"], stop))
        try:
            yield {"sessions": sessions, "receiver": receiver, "sending": sending}
        finally:
            stop.set()
            await sending
            await engine.dispose()


app = FastAPI(title="Shop", lifespan=lifespan)


@app.put("/orders/{number}")
async def place_order(request: Request, number: Number, cents: Cents) -> dict[str, Any]:
    """Commit an order together with the task that charges it. Safe to repeat."""
    key = f"order-{number}"
    try:
        async with request.state.sessions.begin() as session:
            session.add(Order(order_key=key, cents=cents))
            await session.flush()
            session.add(Message(kind="task", key=key, body={"cents": cents}))
    except IntegrityError:
        if (await get_order(request, number))["cents"] != cents:
            raise HTTPException(409, "this order exists with another amount") from None
    return await get_order(request, number)


@app.get("/orders/{number}")
async def get_order(request: Request, number: Number) -> dict[str, Any]:
    async with request.state.sessions() as session:
        order = await session.get(Order, f"order-{number}")
    if order is None:
        raise HTTPException(404, "no such order")
    return {"key": order.order_key, "cents": order.cents, "state": order.state}


@app.get("/livez", status_code=204)
async def livez(request: Request) -> None:
    if not request.state.receiver.running or request.state.sending.done():
        raise HTTPException(503, "the receiver or the relay has ended")

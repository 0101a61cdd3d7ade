"""The shop's HTTP API. It only needs MySQL, because `receiver work` takes the tasks from the outbox."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Annotated, Any

from fastapi import Body, FastAPI, HTTPException, Path, Request
from sqlalchemy.exc import IntegrityError
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine

from examples.shop.models import Order, database_url
from examples.shop.tasks import Charge, charge

Number = Annotated[int, Path(gt=0, lt=10**18)]
Cents = Annotated[int, Body(embed=True, gt=0, lt=10**9)]


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[dict[str, Any]]:
    engine = create_async_engine(database_url("aiomysql"), pool_recycle=600)
    try:
        yield {"sessions": async_sessionmaker(engine)}
    finally:
        await engine.dispose()


app = FastAPI(title="Shop", lifespan=lifespan)


@app.put("/orders/{number}")
async def place_order(request: Request, number: Number, cents: Cents) -> dict[str, Any]:
    """Commit an order together with the task that charges it. Safe to repeat."""
    key = f"order-{number}"
    try:
        async with request.state.sessions.begin() as session:
            session.add(Order(order_key=key, cents=cents))
            await session.execute(charge.statement(Charge(cents), key=key))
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

"""The shop with FastAPI, once with an async session and once with a blocking one."""

import asyncio
from typing import Annotated, Any

from fastapi import Depends, FastAPI, HTTPException, Request, Response
from sqlalchemy import text
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine

from receiver.celery import joining
from tests.support.web_orders.tasks import URL, Order, Session, ship
from tests.support.web_orders.views import place

AsyncSession = async_sessionmaker(create_async_engine(URL.set(drivername="mysql+aiomysql")))
api = FastAPI()


async def async_database():
    async with AsyncSession() as session:
        with joining(session):
            yield session
            await session.commit()


async def joined():
    with joining(session := Session()):
        yield session


def database(session: Annotated[Any, Depends(joined, scope="function")]):
    with session:
        yield session
        session.commit()


AsyncDatabase = Annotated[Any, Depends(async_database, scope="function")]
Database = Annotated[Any, Depends(database, scope="function", max_concurrency=15)]


@api.post("/async/{order_id}/{fate}")
async def order_async(order_id: int, fate: str, request: Request, session: AsyncDatabase) -> int:
    session.add(Order(id=order_id))
    await session.flush()
    ship.delay(order_id)
    if fate == "refused":
        raise HTTPException(409)
    if fate == "cancelled":
        request.scope["timeout"].reschedule(0)
        await session.execute(text("SELECT SLEEP(1)"))
    return order_id


@api.post("/plain/{order_id}/{fate}")
def order(order_id: int, fate: str, session: Database) -> int:
    place(session, order_id, fate)
    if fate != "committed":
        raise HTTPException(409)
    return order_id


async def app(scope, receive, send):
    """Cancel a request as a middleware for timeouts does."""
    try:
        async with asyncio.timeout(None) as scope["timeout"]:
            await api(scope, receive, send)
    except TimeoutError:
        await Response(status_code=409)(scope, receive, send)

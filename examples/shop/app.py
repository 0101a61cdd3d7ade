"""The shop's HTTP API. It only needs MySQL, because `receiver work` takes the tasks from the outbox."""

from typing import Annotated, Any

from fastapi import Body, FastAPI, HTTPException, Path
from sqlalchemy import create_engine
from sqlalchemy.exc import IntegrityError
from sqlalchemy.orm import sessionmaker

from examples.shop.models import Order, database_url
from examples.shop.tasks import Charge, charge

Number = Annotated[int, Path(gt=0, lt=10**18)]
Cents = Annotated[int, Body(embed=True, gt=0, lt=10**9)]

app = FastAPI(title="Shop")
sessions = sessionmaker(create_engine(database_url("pymysql"), pool_recycle=600))


@app.put("/orders/{number}")
def place_order(number: Number, cents: Cents) -> dict[str, Any]:
    """Commit an order together with the task that charges it. Safe to repeat."""
    key = f"order-{number}"
    try:
        with sessions.begin() as session:
            session.add(Order(order_key=key, cents=cents))
            session.execute(charge.statement(Charge(cents), key=key))
    except IntegrityError:
        if get_order(number)["cents"] != cents:
            raise HTTPException(409, "this order exists with another amount") from None
    return get_order(number)


@app.get("/orders/{number}")
def get_order(number: Number) -> dict[str, Any]:
    with sessions() as session:
        order = session.get(Order, f"order-{number}")
    if order is None:
        raise HTTPException(404, "no such order")
    return {"key": order.order_key, "cents": order.cents, "state": order.state}

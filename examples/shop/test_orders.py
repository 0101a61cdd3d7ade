"""A test to copy. It needs the shop's and the receiver's tables in a database of its own, but no Orbit."""

import os
from unittest.mock import patch

from sqlalchemy import NullPool, create_engine
from sqlalchemy.orm import sessionmaker

from examples.shop.models import Order, database_url
from examples.shop.tasks import Charge, app, charge
from receiver.testing import run_tasks_sync


def test_an_order_is_paid_and_the_warehouse_is_told() -> None:
    sessions = sessionmaker(create_engine(database_url("pymysql"), poolclass=NullPool))
    with sessions.begin() as session:
        session.add(Order(order_key="order-1", cents=500))
        session.execute(charge.statement(Charge(500), key="order-1"))

    with patch("httpx.post") as post, patch.dict(os.environ, SHOP_WEBHOOK_URL="unused"):
        run_tasks_sync(app, dsn=os.environ["ORBIT_RECEIVER_DSN"])

    with sessions() as session:
        assert session.get_one(Order, "order-1").state == "SUCCEEDED"
    post.assert_called_once()
    assert post.call_args.kwargs["json"] == {"paid": "order-1", "receipt": {"charged_cents": 500}}

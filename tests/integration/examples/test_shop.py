"""The example shop: every order gets one task, its result, and one idempotency key."""

import asyncio
import os
import sys
from functools import partial
from pathlib import Path

import pytest
from sqlalchemy import NullPool
from sqlalchemy.exc import NoResultFound
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine

from examples.shop import test_orders
from examples.shop.models import Base, Order, database_url
from examples.shop.tasks import app
from receiver.testing import apply, make_event, submitted
from tests.support.checkout import ROOT
from tests.support.receiver.fixtures.process import receiver_variables


@pytest.fixture
def variables(tmp_path, node, credentials, receiver):
    return receiver_variables(tmp_path, url=node.base_url, credentials=credentials, dsn=receiver.dsns.admin)


@pytest.fixture
async def sessions(receiver, monkeypatch):
    monkeypatch.setenv("SHOP_DSN", receiver.dsns.admin.render())
    engine = create_async_engine(database_url("aiomysql"), poolclass=NullPool)
    async with engine.begin() as connection:
        await connection.run_sync(Base.metadata.create_all)
    return async_sessionmaker(engine)


@pytest.mark.long
async def test_the_demo_pays_every_order_and_the_migration_fits_the_models(variables, receiver):
    process = await asyncio.create_subprocess_shell(
        "sh examples/shop/demo.sh && alembic -c examples/shop/alembic.ini check",
        cwd=ROOT,
        env={"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}", **variables},
        stdout=asyncio.subprocess.PIPE,
    )
    out, _ = await process.communicate()
    assert process.returncode == 0
    assert b"webhooks=6 idempotency_keys=3" in out
    assert await receiver.sql("SELECT state FROM orders") == [{"state": "SUCCEEDED"}] * 3
    assert await receiver.sql("SELECT state FROM receiver_outbox") == [{"state": "submitted"}] * 6


@pytest.mark.usefixtures("sessions")
async def test_the_test_that_readers_copy_passes(receiver, monkeypatch):
    monkeypatch.setenv("ORBIT_RECEIVER_DSN", receiver.dsns.run.render())
    await asyncio.to_thread(test_orders.test_an_order_is_paid_and_the_warehouse_is_told)


@pytest.mark.parametrize("resolved", ["FAILED", "SUCCEEDED"])
async def test_a_retry_pays_the_order_and_resolving_the_original_leaves_it_paid(sessions, receiver, resolved):
    async with sessions.begin() as session:
        session.add(Order(order_key="order-1", cents=5))
    charged = partial(make_event, handler="shop.charge", key="order-1")
    first = charged(state="NEEDS_REVIEW")
    for event, state in (
        (first, "NEEDS_REVIEW"),
        (charged(retry_of=first.task_id, result={"charged_cents": 5}), "SUCCEEDED"),
        (charged(state=resolved, task_id=first.task_id, task_version=2), "SUCCEEDED"),
    ):
        await apply(app, event, dsn=receiver.dsns.run.render())
        assert await receiver.sql("SELECT state FROM orders") == [{"state": state}]
    assert [one.key for one in await submitted(dsn=receiver.dsns.run.render())] == ["paid-order-1"]


@pytest.mark.usefixtures("sessions")
@pytest.mark.parametrize("state", ["FAILED", "SUCCEEDED"])
async def test_a_result_without_its_order_fails(receiver, state):
    with pytest.raises(NoResultFound):
        await apply(app, make_event(handler="shop.charge", key="gone", state=state), dsn=receiver.dsns.run.render())

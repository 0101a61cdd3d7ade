"""The shop's tasks, and what their results do to its tables: `receiver work examples.shop.tasks:app`."""

import os
from dataclasses import asdict, dataclass

import httpx

from examples.shop.models import Order
from orbit.sdk import TaskContext
from receiver import App, Event, Transaction

app = App(processes=True)


@dataclass
class Charge:
    cents: int


@dataclass
class Receipt:
    charged_cents: int


@dataclass
class Notice:
    paid: str | None
    receipt: Receipt | None


@app.task("shop.charge")
def charge(order: Charge) -> Receipt:
    return Receipt(order.cents)  # a real shop would call a payment provider


@app.task("shop.webhook", idempotent=True, max_attempts=50)
def tell_warehouse(notice: Notice, context: TaskContext) -> None:
    """Every attempt has the same key, by which the warehouse recognises a repetition."""
    headers = {"Idempotency-Key": context.key or context.task_id}
    httpx.post(os.environ["SHOP_WEBHOOK_URL"], json=asdict(notice), headers=headers).raise_for_status()


@charge.on_success
async def paid(transaction: Transaction, event: Event, receipt: Receipt | None) -> None:
    """The receipt is None if a person has resolved the task without one."""
    order = await order_of(transaction, event)
    if order.state != "SUCCEEDED":  # both a task and its manual retry can succeed, but the warehouse is told once
        order.state = event.state
        await transaction.execute(tell_warehouse.statement(Notice(event.key, receipt), key=f"paid-{event.key}"))


@charge.on_failure
async def not_paid(transaction: Transaction, event: Event) -> None:
    order = await order_of(transaction, event)
    order.state = event.state


async def order_of(transaction: Transaction, event: Event) -> Order:
    """The key exists before the task, and a manual retry keeps it.

    If no order has it, `get_one` raises an exception, so the result waits and is reported.
    """
    return await transaction.session.get_one(Order, event.key, with_for_update=True)

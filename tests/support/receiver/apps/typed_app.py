"""An App for type checkers only: they must report each line that is marked as wrong, and no other."""

from dataclasses import dataclass
from typing import assert_type

from orbit.sdk import TaskContext
from receiver import App, Event, SyncTransaction, Transaction

app = App()


@dataclass
class Charge:
    cents: int


@dataclass
class Receipt:
    number: str


@app.task("charge", idempotent=True)
def charge(order: Charge) -> Receipt:
    return Receipt(str(order.cents))


@app.task("refund")
async def refund(order: Charge, context: TaskContext) -> Receipt:
    return Receipt(context.task_id)


@app.task("nightly", cron="0 3 * * *")
def nightly() -> int:
    return 1


@charge.on_success
def paid(tx: SyncTransaction, event: Event, receipt: Receipt) -> None: ...


@refund.on_success
async def refunded(tx: Transaction, event: Event, receipt: Receipt | None) -> None: ...


@nightly.on_success
def done(tx: SyncTransaction, event: Event) -> None: ...


def with_another_result(tx: SyncTransaction, event: Event, receipt: Charge) -> None: ...


def with_a_result(tx: SyncTransaction, event: Event, receipt: Receipt) -> None: ...


async def use(context: TaskContext) -> None:
    assert_type(charge(Charge(1)), Receipt)
    assert_type(await refund(Charge(1), context), Receipt)
    assert_type(nightly(), int)
    charge.submit(Charge(1), key="k", priority=3)
    refund.statement(Charge(1), key="k")
    nightly.submit(key="k")
    charge(1)  # wrong
    charge.submit({"cents": 1}, key="k")  # wrong
    charge.submit(Charge(1), key="k", prio=3)  # wrong
    refund.statement(Receipt(""), key="k")  # wrong
    charge.on_success(with_another_result)  # wrong
    refund.on_success(with_another_result)  # wrong
    charge.on_failure(with_a_result)  # wrong
    app.task("other", idempotent="yes")  # wrong

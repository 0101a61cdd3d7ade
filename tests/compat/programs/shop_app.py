"""A user's App, with a chained task and a schedule. `python shop_app.py CENTS:KEY...` places orders."""

import os
import sys
from dataclasses import dataclass
from datetime import timedelta

from sqlalchemy import NullPool, create_engine, text
from sqlalchemy.exc import IntegrityError

from receiver import App, outbox

schema = "CREATE TABLE results (task_key VARCHAR(128), result VARCHAR(128))"
NOTE = "INSERT INTO results VALUES (:key, :result)"


class Shop(App):
    connection = None

    async def run(self, client):
        print(f"the shop opens with {self.concurrency}", flush=True)
        return await super().run(client)

    def write_task(self, name, payload, key, options):
        self.connection.execute(outbox.task(name, payload, key=key, **options))


@dataclass
class Charge:
    cents: int
    note: str = "结果"


app = Shop(concurrency=2)


@app.task("shop.charge", idempotent=True, max_attempts=3, priority=2, labels={"shop": "北"})
def charge(order: Charge) -> Charge:
    return order


@app.task("shop.receipt", timeout_s=timedelta(hours=2), version="v2")
async def receipt(order: dict[str, str], context) -> str:
    return f"{order['key']} in attempt {context.attempt_number}"


# Its first turn is a year away, whatever the date is.
@app.task("shop.report", every_s=timedelta(days=365), payload=7)
def report(days: int) -> int:
    return days


@charge.on_success
def paid(tx, event, result):
    tx.execute(NOTE, {"key": event.key, "result": result.cents})
    tx.execute(receipt.statement({"key": event.key}, key=f"receipt-{event.key}"))


@receipt.on_success
async def sent(tx, event, note: str):
    await tx.execute(NOTE, {"key": event.key, "result": note})


@report.on_success
def reported(tx, event):
    tx.execute(NOTE, {"key": "report", "result": event.result})


def transaction():
    url = os.environ["ORBIT_RECEIVER_DSN"].replace("mysql://", "mysql+pymysql://")
    return create_engine(url, isolation_level="READ COMMITTED", poolclass=NullPool).begin()


def rows(statement):
    with transaction() as connection:
        return [tuple(row) for row in connection.execute(text(statement))]


def place(cents, key):
    try:
        with transaction() as app.connection:
            order = Charge(int(cents))
            app.connection.execute(charge.statement(order, key=key, concurrency_key=key, attempt_timeout_s=90))
            charge.submit(order, key=key, concurrency_key=key, attempt_timeout_s=90)  # the same task
    except IntegrityError:
        return "refused"
    return "placed"


if __name__ == "__main__":
    print(*(place(*one.split(":")) for one in sys.argv[1:]))

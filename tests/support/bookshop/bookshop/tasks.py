import os
from pathlib import Path

from celery import Celery

app = Celery("bookshop", broker_transport="receiver.celery:Transport")


def call_provider(order):
    if not Path(os.environ["BOOKSHOP_REPAIRED"]).exists():
        raise ConnectionError(f"the payment provider has answered <503> for order {order}")


@app.task(autoretry_for=(ConnectionError,), max_retries=2, default_retry_delay=0)
def charge(order, card, currency="EUR"):
    call_provider(order)


@app.task(queue="mail")
def send_receipt(order):
    pass


@app.task(name="发票.开具")
def issue_invoice(order):
    raise LookupError(f"订单 {order} 没有税号")


@app.task(exactly_once=True, throws=(ValueError,))
def redeem(order, voucher):
    if order == 1:
        raise ValueError("this voucher has expired")
    if order == 2:
        call_provider(order)


@app.task
def print_label(order):
    os._exit(1)

"""The manual's examples of `exactly_once`. `python credits.py CENTS` sends a credit, which then sends a receipt.

CREDITS is "app", "celery" or "django". With CREDITS_DIE, the worker dies between a credit's COMMIT and its report.
"""

import os
import sys
from pathlib import Path

from celery import Celery, signals
from sqlalchemy import NullPool, Pool, create_engine, event

from receiver import App
from receiver.celery import app_of

KIND, DIES = os.environ["CREDITS"], "CREDITS_DIE" in os.environ
CHANGE = "UPDATE wallets SET cents = cents + :cents WHERE id = :wallet"


def mail(cents):
    with Path(os.environ["CREDITS_MAILS"]).open("a") as mails:
        print(cents, file=mails)


def die(*_, **__):
    os._exit(9)


if KIND == "app":
    app = runner = App()
    # A worker that is about to die must not take the receipt, which would then need a review.
    send_receipt = (App() if DIES else app).task("shop.receipt")(mail)

    @app.task("shop.credit", exactly_once=True)
    def credit(tx, payment: dict):
        if not tx.execute(CHANGE, payment):
            raise LookupError("no such wallet")
        tx.execute(send_receipt.statement(payment["cents"]))
        if DIES:
            event.listen(Pool, "checkin", die)

    def send(cents):
        url = os.environ["ORBIT_RECEIVER_DSN"].replace("mysql://", "mysql+pymysql://")
        with create_engine(url, poolclass=NullPool).begin() as connection:
            connection.execute(credit.statement({"wallet": 1, "cents": cents}))

else:
    if KIND == "django":
        import django
        from django.db import models

        django.setup()

        class Wallet(models.Model):
            cents = models.IntegerField()

            class Meta:
                app_label, db_table = "shop", "wallets"

    app = Celery("shop", broker_transport="receiver.celery:Transport", result_backend="receiver.celery:Backend")
    app.conf.worker_pool = "threads"
    runner = app_of(app)
    send_receipt = app.task(name="shop.receipt")(mail)

    @app.task(name="shop.credit", exactly_once=True)
    def credit(wallet, cents, tx=None):
        if KIND == "django":
            found = Wallet.objects.filter(id=wallet).update(cents=models.F("cents") + cents)
        else:
            found = tx.execute(CHANGE, {"cents": cents, "wallet": wallet})
        if not found:
            raise LookupError("no such wallet")
        send_receipt.delay(cents)

    if DIES:
        signals.task_success.connect(die, sender=credit)

    def send(cents):
        credit.delay(1, cents)


if __name__ == "__main__":
    send(int(sys.argv[1]))

"""A plain function that credits a wallet, and adds a row to the ledger, with Django's ORM."""

import os

import django
from django.db import models

from bench.harness.wallets import AMOUNT, WALLETS, WALLETS_VARIABLE, LedgerRow
from orbit.protocol.events.event import Event
from receiver import SyncTransaction

django.setup()
wallets = WALLETS[os.environ[WALLETS_VARIABLE]]


class Wallet(models.Model):  # type: ignore[misc]  # - Django ships no types
    """A row that the application also uses."""

    balance = models.BigIntegerField()
    earned = models.BigIntegerField()

    class Meta:
        app_label = "bench"
        db_table = "wallets"


class Entry(models.Model):  # type: ignore[misc]  # - Django ships no types
    """One row for each result."""

    task_id = models.CharField(max_length=32)
    wallet = models.IntegerField()
    amount = models.IntegerField()

    class Meta:
        app_label = "bench"
        db_table = "ledger"


def on_result(_transaction: SyncTransaction, event: Event) -> None:
    """Send two statements for one result."""
    credit(wallets.entry(event.task_id))


def credit(entry: LedgerRow) -> None:
    """The plain inbox calls this too."""
    Wallet.objects.filter(id=entry["wallet"]).update(balance=models.F("balance") + AMOUNT)
    Entry.objects.create(**entry)

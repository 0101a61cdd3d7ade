"""The functions of `earnings` with Django's ORM."""

from django.db import models

from bench.agents.django_credits import Entry, Wallet, wallets
from bench.harness.wallets import AMOUNT, LedgerRow
from orbit.protocol.events.event import Event
from receiver import SyncTransaction


def earn(entry: LedgerRow, *, for_update: bool = False) -> None:
    """Send three statements. The plain inbox calls this too."""
    wallet = (Wallet.objects.select_for_update() if for_update else Wallet.objects).get(id=entry["wallet"])
    wallet.earned, wallet.balance = wallet.earned + AMOUNT, models.F("balance") + AMOUNT
    wallet.save()
    Entry.objects.create(**entry)


def alone(_transaction: SyncTransaction, event: Event) -> None:
    """Read without a name."""
    earn(wallets.entry(event.task_id))


def named(transaction: SyncTransaction, event: Event) -> None:
    """Lock the wallet's name first."""
    transaction.lock(f"wallet-{wallets.of(event.task_id)}")
    alone(transaction, event)

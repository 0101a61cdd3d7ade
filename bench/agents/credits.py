"""Async handlers that credit a wallet, and add a row to the ledger, for each result."""

import os
from collections import Counter

from bench.harness.wallets import AMOUNT, CREDIT, RECORD, WALLETS, WALLETS_VARIABLE
from orbit.protocol.events.event import Event
from receiver import Router, Transaction

wallets = WALLETS[os.environ[WALLETS_VARIABLE]]
batches = Router()


async def on_result(transaction: Transaction, event: Event) -> None:
    """Send two statements for one result."""
    entry = wallets.entry(event.task_id)
    await transaction.execute(CREDIT, {"wallet": entry["wallet"], "amount": AMOUNT})
    await transaction.execute(RECORD, entry)


@batches.on("*", batch=True)
async def on_results(transaction: Transaction, events: list[Event]) -> None:
    """Send two statements for all results. The wallets are locked last, and in the order of their ids."""
    entries = [wallets.entry(event.task_id) for event in events]
    await transaction.execute(RECORD, entries)
    results = Counter(entry["wallet"] for entry in entries)
    await transaction.execute(
        "INSERT INTO wallets (id, balance) VALUES (:wallet, :amount)"
        " ON DUPLICATE KEY UPDATE balance = balance + VALUES(balance)",
        [{"wallet": wallet, "amount": count * AMOUNT} for wallet, count in sorted(results.items())],
    )

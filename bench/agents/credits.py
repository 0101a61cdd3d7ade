"""Async handlers that credit a wallet, and add a row to the ledger, for each result."""

import os
from collections import Counter
from operator import itemgetter

from bench.harness.wallets import AMOUNT, CREDIT, RECORD, WALLETS, WALLETS_VARIABLE
from orbit.protocol.events.event import Event
from receiver import Router, Transaction

wallets = WALLETS[os.environ[WALLETS_VARIABLE]]
batches = Router()
lists = Router()


async def on_result(transaction: Transaction, event: Event) -> None:
    """Send two statements for one result."""
    entry = wallets.entry(event.task_id)
    await transaction.execute(CREDIT, {"wallet": entry["wallet"], "amount": AMOUNT})
    await transaction.execute(RECORD, entry)


async def queued(transaction: Transaction, event: Event) -> None:
    """Queue the same two statements. A release that cannot do that sends them."""
    if not hasattr(Transaction, "execute_later"):
        await on_result(transaction, event)
        return
    entry = wallets.entry(event.task_id)
    transaction.execute_later(CREDIT, {"wallet": entry["wallet"], "amount": AMOUNT}, must_match=True)
    transaction.execute_later(RECORD, entry)


@lists.on("*", batch=True)
async def on_list(transaction: Transaction, events: list[Event]) -> None:
    """Run the same two statements with a list each. The wallets are locked in the order of their ids."""
    entries = sorted((wallets.entry(event.task_id) for event in events), key=itemgetter("wallet"))
    await transaction.execute(CREDIT, entries)
    await transaction.execute(RECORD, entries)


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

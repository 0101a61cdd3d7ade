"""The rows that results and an application share: which wallet each uses, and whether the money adds up."""

from __future__ import annotations

import hashlib
from bisect import bisect
from collections import Counter
from dataclasses import dataclass
from functools import cached_property
from itertools import accumulate
from typing import TYPE_CHECKING, Final, TypeAlias

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Mapping

REQUESTS_PER_S: Final = 40
AMOUNT: Final = 5
"""What each result credits."""
CREDIT: Final = "UPDATE wallets SET balance = balance + :amount WHERE id = :wallet"
RECORD: Final = "INSERT INTO ledger (task_id, wallet, amount) VALUES (:task_id, :wallet, :amount)"

LedgerRow: TypeAlias = dict[str, str | int]


@dataclass(frozen=True)
class Wallets:
    """Wallets with ids from 0, used by Zipf's law. With an exponent of 0, all are equally busy."""

    count: int
    exponent: float = 0

    def at(self, fraction: float) -> int:
        """Return the wallet for a uniform random number of at least 0 and below 1."""
        if self.exponent == 0:  # a table of weights would count as the receiver's memory
            return int(fraction * self.count)
        return bisect(self._cumulative_weights, fraction * self._cumulative_weights[-1])

    def of(self, task_id: str) -> int:
        """Return the wallet that a task's result credits. It is the same in every process."""
        digest = hashlib.blake2b(task_id.encode(), digest_size=4).digest()
        return self.at(int.from_bytes(digest) / 2**32)

    def entry(self, task_id: str) -> LedgerRow:
        """Return the ledger's row for a task's result."""
        return {"task_id": task_id, "wallet": self.of(task_id), "amount": AMOUNT}

    @cached_property
    def _cumulative_weights(self) -> list[float]:
        return list(accumulate(rank**-self.exponent for rank in range(1, self.count + 1)))


WALLETS: Final = {"busy": Wallets(10_000, 0.8), "unshared": Wallets(200_000), "one": Wallets(1)}
WALLETS_VARIABLE: Final = "BENCH_WALLETS"
"""Tells a handler which of them to credit."""


def audit(
    task_ids: Collection[str],
    ledger: Collection[tuple[str, int, int]],
    transfers: Iterable[tuple[int, int]],
    balances: Mapping[int, int],
) -> None:
    """Raise RuntimeError unless each task is in the ledger once, and ledger and transfers explain each balance.

    A row of the ledger has a task, a wallet and an amount. A transfer has moved 1 from its first wallet to its second.
    """
    if sorted(task_id for task_id, _, _ in ledger) != sorted(task_ids):
        raise RuntimeError(f"not each of {len(task_ids)} results is in the ledger once: it has {len(ledger)} rows")
    unexplained = Counter(balances)
    for _, wallet, amount in ledger:
        unexplained[wallet] -= amount
    for payer, payee in transfers:
        unexplained[payer] += 1
        unexplained[payee] -= 1
    if wrong := sum(difference != 0 for difference in unexplained.values()):
        raise RuntimeError(f"{wrong} wallets have a wrong balance")

"""Which wallets results credit, and what the audit finds."""

from collections import Counter

import pytest

from bench.harness.wallets import Wallets, audit

TASKS = ["a", "b"]
LEDGER = [("a", 0, 5), ("b", 1, 5)]
TRANSFERS = [(0, 2)]


@pytest.mark.parametrize(("exponent", "shares"), [(0, [1 / 3] * 3), (1, [6 / 11, 3 / 11, 2 / 11])])
def test_consecutive_tasks_follow_zipfs_law(exponent, shares):
    wallets = Wallets(3, exponent)
    credited = Counter(wallets.of(f"{number:032x}") for number in range(10_000))
    assert [credited[wallet] / 10_000 for wallet in range(3)] == pytest.approx(shares, abs=0.02)


def test_the_audit_accepts_right_balances():
    audit(TASKS, LEDGER, TRANSFERS, {0: 4, 1: 5, 2: 1})


@pytest.mark.parametrize("recorded", ["a", "abb", "aa", "ac"])
def test_the_audit_finds_a_wrong_ledger(recorded):
    with pytest.raises(RuntimeError, match="in the ledger once"):
        audit(TASKS, [(task, 0, 5) for task in recorded], [], {0: 5 * len(recorded)})


@pytest.mark.parametrize("balances", [{0: 9, 1: 5, 2: 1}, {0: 4, 2: 1}, {0: 5, 1: 5}, {0: 4, 1: 5, 2: 1, 3: 5}])
def test_the_audit_finds_a_wrong_balance(balances):
    with pytest.raises(RuntimeError, match="wrong balance"):
        audit(TASKS, LEDGER, TRANSFERS, balances)

"""Wallets and a ledger in the receiver's database, and an application that uses them while a backlog is stored."""

from __future__ import annotations

import json
from collections import Counter, defaultdict
from contextlib import contextmanager
from math import ceil
from typing import TYPE_CHECKING, Any, NamedTuple

from bench.harness.idle import cpu_ticks, idle_share
from bench.harness.requests import counts, latencies, tail
from bench.harness.rounds import Sample
from bench.harness.wallets import AMOUNT, REQUESTS_PER_S, WALLETS, audit

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterator

    from bench.harness.agent import Agent
    from bench.orbit import Orbit


class Backlog(NamedTuple):
    """`store` stores these tasks' results, and returns its seconds.

    `settle` waits until no result can be delivered again, so that the audit also finds a late duplicate.
    """

    task_ids: Collection[str]
    store: Callable[[], float]
    settle: Callable[[], None] = lambda: None


class Inbox:
    """One side. `gather` makes a backlog of so many results."""

    def __init__(self, gather: Callable[[int], Backlog], results_per_s: float = 40.0) -> None:
        self._gather = gather
        self.results_per_s = results_per_s

    def backlog_for(self, requests: int) -> Backlog:
        """Return a backlog that lasts for a little more than so many requests, at the latest rate."""
        return self._gather(ceil(1.1 * self.results_per_s * requests / REQUESTS_PER_S))


class Bank:
    """The user's side of a measurement. Each one begins with empty wallets, and ends with an audit."""

    def __init__(self, orbit: Orbit, application: Agent) -> None:
        self._orbit = orbit
        self._application = application
        self._wallets = f"{orbit.sandbox.receiver_dsn.database}.wallets"
        self._ledger = f"{orbit.sandbox.receiver_dsn.database}.ledger"
        self._wallet_count = 0
        orbit.sql(
            f"CREATE TABLE {self._wallets}"
            " (id INT PRIMARY KEY, balance BIGINT NOT NULL DEFAULT 0, earned BIGINT NOT NULL DEFAULT 0)"
        )
        # A unique key on the task would hide a result that is applied twice.
        orbit.sql(
            f"CREATE TABLE {self._ledger}"
            " (id BIGINT AUTO_INCREMENT PRIMARY KEY, task_id CHAR(32), wallet INT, amount INT)"
        )

    def sample(self, wallets: str, inbox: Inbox, least_requests: int) -> Sample:
        """Let the inbox store backlogs, until the application has made enough requests on these wallets meanwhile."""
        requests: list[dict[str, Any]] = []
        spent: Counter[str] = Counter()
        cpu_ms: defaultdict[str, float] = defaultdict(float)
        results, seconds, idle_s = 0, 0.0, 0.0
        while len(requests) < least_requests:
            backlog = inbox.backlog_for(least_requests - len(requests))
            self._reset(WALLETS[wallets].count)
            before, cpu, ticks = self._counters(), self._orbit.cpu(), cpu_ticks()
            self._application.call("start", wallets=wallets)
            took_s = backlog.store()
            new_requests = self._application.call("stop")["requests"]
            idle_s += idle_share(ticks) * took_s
            for process, ms in self._orbit.cpu_ms(cpu, 1).items():
                cpu_ms[process] += ms
            spent += self._counters() - before
            backlog.settle()
            self._audit(backlog.task_ids, new_requests)
            requests += new_requests
            results, seconds = results + len(backlog.task_ids), seconds + took_s
            inbox.results_per_s = results / seconds
        facts = counts(requests) | {
            "all deadlocks": spent["deadlocks"],
            "statements": spent["statements"] / results,
            "commits": spent["commits"] / results,
            "busy CPU %": (1 - idle_s / seconds) * 100,
        }
        each_ms = {process: ms / results for process, ms in cpu_ms.items()}
        return Sample({"events/s": results / seconds} | latencies(requests), each_ms, facts, tail(requests))

    def audit_earnings(self, results: int) -> None:
        """Raise RuntimeError if one of so many results, which read `earned` and write it back, has lost its update."""
        ((earned,),) = self._orbit.sql(f"SELECT SUM(earned) FROM {self._wallets}")
        if earned != results * AMOUNT:
            raise RuntimeError(f"{results} results have earned {earned}, and not {AMOUNT} each")

    def _reset(self, wallet_count: int) -> None:
        self._orbit.sql(f"TRUNCATE {self._ledger}")
        self._orbit.sql(f"UPDATE {self._wallets} SET balance = 0, earned = 0 WHERE balance <> 0 OR earned <> 0")
        if missing := list(range(self._wallet_count, wallet_count)):
            self._orbit.sql(
                f"INSERT INTO {self._wallets} (id)"
                " SELECT id FROM JSON_TABLE(%s, '$[*]' COLUMNS (id INT PATH '$')) AS new",
                json.dumps(missing),
            )
            self._wallet_count = wallet_count

    def _counters(self) -> Counter[str]:
        sent = self._orbit.statements(self._orbit.sandbox.receiver_dsn)
        query = "SELECT `COUNT` FROM information_schema.INNODB_METRICS WHERE NAME = 'lock_deadlocks'"
        ((deadlocks,),) = self._orbit.sql(query)
        return Counter(statements=sent.total(), commits=sent["commit"], deadlocks=deadlocks)

    def _audit(self, task_ids: Collection[str], requests: list[dict[str, Any]]) -> None:
        ledger = self._orbit.sql(f"SELECT task_id, wallet, amount FROM {self._ledger}")
        transfers = [request["wallets"] for request in requests if request["error"] is None]
        balances = dict(self._orbit.sql(f"SELECT id, balance FROM {self._wallets} WHERE balance <> 0"))
        audit(task_ids, ledger, transfers, balances)


@contextmanager
def running_bank(orbit: Orbit) -> Iterator[Bank]:
    """Create the tables, and run the application until the context ends."""
    # Another account than the receiver's, whose statements are counted.
    dsn = orbit.sandbox.server.admin.with_database(orbit.sandbox.receiver_dsn.database)
    with orbit.agent("transfers", BENCH_DSN=dsn.render()) as application:
        yield Bank(orbit, application)

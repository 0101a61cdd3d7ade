"""`receiver consume` on rows that an application also uses, compared with a plain SQLAlchemy inbox.

Each result of a backlog credits a wallet, and adds a row to a ledger. Both inboxes reach MySQL through a proxy that
adds 1 ms to each round trip. The application and Orbit reach it directly. A request's time includes its wait for one
of the application's threads, and a failed request is not repeated.

The plain inbox takes one transaction for each result, on four connections. It reads a list, and has no Orbit, digest
or acknowledgement, so the comparison favours it.
"""

from __future__ import annotations

import time
from contextlib import ExitStack
from dataclasses import dataclass, field, replace
from functools import cache, partial
from importlib.metadata import version
from typing import TYPE_CHECKING, Final

from bench.bank import running_bank
from bench.harness.distant import running_proxy
from bench.harness.rounds import Run, Sample, Side
from bench.harness.wallets import WALLETS_VARIABLE
from bench.orbit import running_orbit
from bench.receiver import running_receiver

if TYPE_CHECKING:
    from collections.abc import Callable

    from bench.bank import Bank
    from bench.harness.agent import Agent
    from bench.receiver import Receiver

ROUND_TRIP_S: Final = 0.001
WARM_UP: Final = 200


@dataclass(frozen=True)
class Case:
    """One workload. The backlogs keep each side busy for some seconds, so that it meets enough requests."""

    results: int = 1_500
    plain_results: int = 1_200
    credited: str = "busy"
    """The wallets of the results."""
    transferred: str = "busy"
    """The wallets of the application."""
    handler: str = "credits:on_result"
    receivers: int = 1
    settings: dict[str, str] = field(default_factory=dict)


CASES: Final = {
    "busy rows": Case(),
    "batch size 1": Case(results=1_000, settings={"RECEIVER_BATCH_SIZE": "1"}),
    "two receivers": Case(receivers=2),
    "Django's ORM": Case(
        results=1_000,
        handler="django_credits:on_result",
        settings={"DJANGO_SETTINGS_MODULE": "bench.agents.credits_settings"},
    ),
    "batch function": Case(results=10_000, handler="credits:batches"),
    "one row": Case(results=700, plain_results=700, credited="one"),
    "unshared rows": Case(results=2_000, credited="unshared", transferred="unshared"),
}


def measure(run: Run) -> None:
    """Compare in each case. Its receivers are new, and run through all of its rounds."""
    run.uses("SQLAlchemy", version("SQLAlchemy"))
    run.uses("Django", f"{version('Django')} with PyMySQL")
    with running_orbit(run) as orbit, running_proxy(orbit.sandbox.server) as proxy, ExitStack() as stack:
        stack.enter_context(orbit.counting("proxy", proxy.pid))
        proxy.call("delay", seconds=ROUND_TRIP_S)
        dsn = orbit.sandbox.receiver_dsn.with_host(**proxy.call("address")).render()
        bank = stack.enter_context(running_bank(orbit))
        producer = stack.enter_context(orbit.agent("producer"))

        @cache  # the code of another commit does not need it
        def plain_inbox() -> Agent:
            inbox = stack.enter_context(orbit.agent("plain_inbox", ORBIT_RECEIVER_DSN=dsn))
            _plain(bank, lambda: inbox, Case(), run.scaled(WARM_UP))
            return inbox

        for number, (name, case) in enumerate(CASES.items()):
            if not run.wants(name):
                continue
            settings = case.settings | {
                "ORBIT_RECEIVER_DSN": dsn,
                "RECEIVER_NAME": f"case-{number}",
                "RECEIVER_HANDLER": f"bench.agents.{case.handler}",
                WALLETS_VARIABLE: case.credited,
            }
            with running_receiver(orbit, producer, case.receivers, **settings) as receiver:
                receiver.until_consuming()
                _consume(bank, receiver, case, run.scaled(WARM_UP))
                run.compare(
                    name,
                    Side("receiver", partial(_consume, bank, receiver, case, run.scaled(case.results))),
                    Side("SQLAlchemy", partial(_plain, bank, plain_inbox, case, run.scaled(case.plain_results))),
                )


def _consume(bank: Bank, receiver: Receiver, case: Case, count: int) -> Sample:
    total = len(receiver.committed) + count
    receiver.gather(count)

    def store() -> float:
        receiver.resume()
        begun = time.time()
        receiver.until_committed(total)
        return max(receiver.committed.values()) - begun

    sample = bank.sample(case.transferred, receiver.waiting(), store, receiver.until_acknowledged)
    return replace(sample, values={**sample.values, "peak MiB": receiver.peak_mib()})


def _plain(bank: Bank, started: Callable[[], Agent], case: Case, count: int) -> Sample:
    inbox = started()
    task_ids = inbox.call("prepare", count=count, wallets=case.credited)["task_ids"]

    def store() -> float:
        took = inbox.call("store")
        return float(took["ended"] - took["begun"])

    return bank.sample(case.transferred, task_ids, store)

"""`receiver consume` on rows that an application also uses, compared with a plain SQLAlchemy inbox.

Each result of a backlog credits a wallet, and adds a row to a ledger. Both inboxes reach MySQL through a proxy that
delays each round trip. The application and Orbit reach it directly. A request's time includes its wait for one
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
from math import ceil
from typing import TYPE_CHECKING, Final

from bench.bank import Backlog, Inbox, running_bank
from bench.harness.distant import running_proxy
from bench.harness.rounds import ROUNDS, Run, Sample, Side
from bench.harness.wallets import WALLETS_VARIABLE
from bench.orbit import running_orbit
from bench.receiver import running_receiver

if TYPE_CHECKING:
    from collections.abc import Callable

    from bench.bank import Bank
    from bench.harness.agent import Agent
    from bench.receiver import Receiver

LEAST_REQUESTS: Final = ceil(1_000 / ROUNDS)
"""A round lasts for so many of the application's requests, so that a p99 rests on a thousand."""
WARM_UP_REQUESTS: Final = 40
DJANGO: Final = {"DJANGO_SETTINGS_MODULE": "bench.agents.credits_settings"}


@dataclass(frozen=True)
class Case:
    """One workload."""

    round_trip_s: float = 0.001
    library: str = "SQLAlchemy"
    """What the plain inbox uses."""
    credited: str = "busy"
    """The wallets of the results."""
    transferred: str = "busy"
    """The wallets of the application."""
    handler: str = "credits:on_result"
    receivers: int = 1
    settings: dict[str, str] = field(default_factory=dict)


CASES: Final = {
    "busy rows": Case(),
    "execute_later": Case(handler="credits:queued"),
    "execute_later, one transaction": Case(handler="credits:queued", settings={"RECEIVER_MAX_CONNECTIONS": "3"}),
    "execute_later, 20 ms away": Case(handler="credits:queued", round_trip_s=0.02),
    "batch size 1": Case(settings={"RECEIVER_BATCH_SIZE": "1"}),
    "two receivers": Case(receivers=2),
    "Django's ORM": Case(handler="django_credits:on_result", library="Django", settings=DJANGO),
    "batch function with a list": Case(handler="credits:lists"),
    "batch function with an upsert": Case(handler="credits:batches"),
    "one row": Case(credited="one"),
    "unshared rows": Case(credited="unshared", transferred="unshared"),
}


def measure(run: Run) -> None:
    """Compare in each case. Its receivers are new, and run through all of its rounds."""
    run.uses("SQLAlchemy", version("SQLAlchemy"))
    run.uses("Django", f"{version('Django')} with PyMySQL")
    with running_orbit(run) as orbit, running_proxy(orbit.sandbox.server) as proxy, ExitStack() as stack:
        stack.enter_context(orbit.counting("proxy", proxy.pid))
        dsn = orbit.sandbox.receiver_dsn.with_host(**proxy.call("address")).render()
        bank = stack.enter_context(running_bank(orbit))
        producer = stack.enter_context(orbit.agent("producer"))

        @cache  # the code of another commit does not need it
        def plain_inbox(library: str) -> Agent:
            settings = DJANGO | {WALLETS_VARIABLE: "busy"} if library == "Django" else {}
            return stack.enter_context(orbit.agent("plain_inbox", library, ORBIT_RECEIVER_DSN=dsn, **settings))

        for number, (name, case) in enumerate(CASES.items()):
            if not run.wants(name):
                continue
            settings = case.settings | {
                "ORBIT_RECEIVER_DSN": dsn,
                "RECEIVER_NAME": f"case-{number}",
                "RECEIVER_HANDLER": f"bench.agents.{case.handler}",
                WALLETS_VARIABLE: case.credited,
            }
            proxy.call("delay", seconds=0)
            with running_receiver(orbit, producer, case.receivers, **settings) as receiver:
                receiver.until_consuming()
                proxy.call("delay", seconds=case.round_trip_s)
                ours = sampler(run, bank, case.transferred, partial(backlog_of_receiver, receiver))
                plain = sampler(run, bank, case.transferred, partial(_plain_backlog, plain_inbox, case))
                run.compare(name, Side("receiver", partial(_with_memory, receiver, ours)), Side(case.library, plain))


def sampler(
    run: Run, bank: Bank, wallets: str, gather: Callable[[int], Backlog], requests: int = LEAST_REQUESTS
) -> Callable[[], Sample]:
    """Return a function that measures one side while the application uses these wallets, after a first warm-up."""

    @cache
    def warm_inbox() -> Inbox:
        inbox = Inbox(gather)
        bank.sample(wallets, inbox, run.scaled(WARM_UP_REQUESTS))
        return inbox

    return lambda: bank.sample(wallets, warm_inbox(), run.scaled(requests))


def _with_memory(receiver: Receiver, measure_once: Callable[[], Sample]) -> Sample:
    sample = measure_once()
    return replace(sample, values={**sample.values, "peak MiB": receiver.peak_mib()})


def backlog_of_receiver(receiver: Receiver, count: int) -> Backlog:
    """Let so many results wait for a paused subscription."""
    total = len(receiver.committed) + count
    receiver.gather(count)

    def store() -> float:
        receiver.resume()
        begun = time.time()
        receiver.until_committed(total)
        return max(receiver.committed.values()) - begun

    return Backlog(receiver.waiting(), store, receiver.until_acknowledged)


def _plain_backlog(started: Callable[[str], Agent], case: Case, count: int) -> Backlog:
    inbox = started(case.library)

    def store() -> float:
        took = inbox.call("store")
        return float(took["ended"] - took["begun"])

    return Backlog(inbox.call("prepare", count=count, wallets=case.credited)["task_ids"], store)

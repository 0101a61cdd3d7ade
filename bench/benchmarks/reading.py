"""`receiver consume` with a handler that reads, compared with a plain inbox that is equally right.

The rows, the application and the proxy are those of `shared_rows`. Each result reads a wallet, writes it back, and adds
a row to the ledger. A call that runs alone is compared with a plain inbox on one connection. One that begins with
`lock` is compared with four connections and FOR UPDATE. After each backlog, an audit looks for lost updates.

The plain inbox reads a list, and has no Orbit, digest or acknowledgement, so the comparison favours it.
"""

from __future__ import annotations

from contextlib import ExitStack
from functools import cache, partial
from importlib.metadata import version
from itertools import product
from typing import TYPE_CHECKING, Final

from bench.bank import Backlog, running_bank
from bench.benchmarks.shared_rows import DJANGO, backlog_of_receiver, sampler
from bench.harness.distant import running_proxy
from bench.harness.rounds import Run, Side
from bench.harness.wallets import WALLETS_VARIABLE
from bench.orbit import running_orbit
from bench.receiver import running_receiver

if TYPE_CHECKING:
    from collections.abc import Callable

    from bench.harness.agent import Agent

WALLETS: Final = "busy"
REQUESTS: Final = 134
"""A round lasts for so many of the application's requests."""
ROUND_TRIPS_S: Final = {"nearby": 0.0, "1 ms": 0.001, "20 ms": 0.02}
"""Without a delay, both sides reach MySQL directly."""
HANDLERS: Final = {"SQL": "earnings:sql_", "SQLAlchemy's ORM": "earnings:orm_", "Django's ORM": "django_earnings:"}
WAYS: Final = {"alone": "one connection", "named": "FOR UPDATE"}
"""The ends of the handlers' names, with the plain inbox that is equally right."""
CASES: Final = {", ".join(case): case for case in product(WAYS, HANDLERS, ROUND_TRIPS_S)}


def measure(run: Run) -> None:
    """Compare in each case. Its receiver is new, and runs through all of its rounds."""
    run.uses("SQLAlchemy", version("SQLAlchemy"))
    run.uses("Django", f"{version('Django')} with PyMySQL")
    with running_orbit(run) as orbit, running_proxy(orbit.sandbox.server) as proxy, ExitStack() as stack:
        stack.enter_context(orbit.counting("proxy", proxy.pid))
        direct = orbit.sandbox.receiver_dsn
        distant = direct.with_host(**proxy.call("address"))
        bank = stack.enter_context(running_bank(orbit))
        producer = stack.enter_context(orbit.agent("producer"))

        @cache  # the code of another commit does not need it
        def plain_inbox(dsn: str) -> Agent:
            settings = DJANGO | {WALLETS_VARIABLE: WALLETS, "ORBIT_RECEIVER_DSN": dsn}
            return stack.enter_context(orbit.agent("plain_reading_inbox", **settings))

        for number, (name, (way, style, distance)) in enumerate(CASES.items()):
            if not run.wants(name):
                continue
            dsn = (distant if ROUND_TRIPS_S[distance] else direct).render()
            settings = (DJANGO if style == "Django's ORM" else {}) | {
                "ORBIT_RECEIVER_DSN": dsn,
                "RECEIVER_NAME": f"case-{number}",
                "RECEIVER_HANDLER": f"bench.agents.{HANDLERS[style]}{way}",
                WALLETS_VARIABLE: WALLETS,
            }
            proxy.call("delay", seconds=0)
            with running_receiver(orbit, producer, 1, **settings) as receiver:
                receiver.until_consuming()
                proxy.call("delay", seconds=ROUND_TRIPS_S[distance])
                plain_backlog = partial(_plain_backlog, partial(plain_inbox, dsn), style, way == "named")
                ours, plain = (
                    sampler(run, bank, WALLETS, partial(_audited, bank.audit_earnings, gather), REQUESTS)
                    for gather in (partial(backlog_of_receiver, receiver), plain_backlog)
                )
                run.compare(name, Side("receiver", ours), Side(WAYS[way], plain))


def _audited(audit: Callable[[int], None], gather: Callable[[int], Backlog], count: int) -> Backlog:
    backlog = gather(count)

    def settle() -> None:
        backlog.settle()
        audit(len(backlog.task_ids))

    return backlog._replace(settle=settle)


def _plain_backlog(started: Callable[[], Agent], style: str, for_update: bool, count: int) -> Backlog:
    inbox = started()

    def store() -> float:
        took = inbox.call("store", style=style, for_update=for_update)
        return float(took["ended"] - took["begun"])

    return Backlog(inbox.call("prepare", count=count, wallets=WALLETS)["task_ids"], store)

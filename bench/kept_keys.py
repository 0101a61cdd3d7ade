"""`python -m bench.kept_keys`: what the keys of removed tasks cost in disk space and in a submission's time.

Two tables, an empty and a full one, take turns under the name `kept_keys`, so that both sides meet the same noise. Each
submission has a new key of the application. A key that we make up is not looked up, and is the third side.
"""

from __future__ import annotations

import time
from collections import defaultdict
from functools import partial
from statistics import median, quantiles
from typing import TYPE_CHECKING, Final

import click

from bench.harness.meters import table_bytes
from bench.harness.rounds import Run
from bench.orbit import running_orbit
from orbit.protocol.json.values import new_id
from orbit.protocol.keys import random_key
from orbit.server.records.kept_keys import FIND

if TYPE_CHECKING:
    from collections.abc import Callable

    from bench.orbit import Orbit
    from orbit.sdk import OrbitClient

FILL_AT_ONCE: Final = 50_000
_SWAP: Final = "RENAME TABLE kept_keys TO swapped, other_keys TO kept_keys, swapped TO other_keys"


@click.command(context_settings={"help_option_names": ["-h", "--help"]})
@click.option("--keys", default=1_000_000, show_default=True, help="Kept keys in the full table.")
@click.option("--rounds", default=10, show_default=True, help="Turns of each side.")
@click.option("--tasks", default=200, show_default=True, help="Submissions in a turn, one after the other.")
def main(keys: int, rounds: int, tasks: int) -> None:
    """Measure the cost of kept keys."""
    with running_orbit(Run("kept_keys")) as orbit:
        orbit.sql("CREATE TABLE other_keys LIKE kept_keys")
        _fill(orbit, keys)
        size = table_bytes(orbit.sandbox.server.admin, orbit.sandbox.platform_dsn.database)["kept_keys"]
        click.echo(f"{keys:,} keys take {size / 1e6:,.0f} MB, or {size / keys:.0f} bytes each")
        ((digest,),) = orbit.sql("SELECT MAX(key_digest) FROM kept_keys")
        for digests in ((new_id(),), (digest,), (digest, *(new_id() for _ in range(99)))):
            ((plan,),) = orbit.sql(f"EXPLAIN FORMAT=TREE {FIND.text.replace('(%s)', '%s')}", digests)
            click.echo(f"plan for {len(digests)}: {_without_values(plan)}")
        click.echo("| submission | p50 ms | p99 ms |\n| --- | --- | --- |")
        for side, times in _measure(orbit, rounds, tasks).items():
            click.echo(f"| {side} | {median(times):.2f} | {quantiles(times, n=100)[-1]:.2f} |")


def _fill(orbit: Orbit, keys: int) -> None:
    """Insert digests in the random order of real ones, which leaves the table's pages partly empty."""
    for first in range(0, keys, FILL_AT_ONCE):
        orbit.sql(
            f"INSERT /*+ SET_VAR(cte_max_recursion_depth = {FILL_AT_ONCE + 1}) */ INTO kept_keys"
            f" WITH RECURSIVE numbers (n) AS (SELECT {first} UNION ALL SELECT n + 1 FROM numbers"
            f" WHERE n + 1 < {min(keys, first + FILL_AT_ONCE)})"
            " SELECT LEFT(SHA2(n, 256), 32), LEFT(SHA2(n, 224), 16), REPEAT('0', 32), LPAD(n, 32, '0'), TRUE,"
            " UTC_TIMESTAMP(6), NULL FROM numbers"
        )


def _without_values(plan: str) -> str:
    return " ".join(line.strip()[:70] for line in plan.splitlines())


def _measure(orbit: Orbit, rounds: int, tasks: int) -> dict[str, list[float]]:
    times: dict[str, list[float]] = defaultdict(list)
    orbit.call(partial(_submit, new_id, tasks))  # warms up
    for _ in range(rounds):
        times["own key, full table"] += orbit.call(partial(_submit, new_id, tasks))
        times["no key, so no lookup"] += orbit.call(partial(_submit, random_key, tasks))
        orbit.sql(_SWAP)
        times["own key, empty table"] += orbit.call(partial(_submit, new_id, tasks))
        orbit.sql(_SWAP)
    return times


async def _submit(make_key: Callable[[], str], tasks: int, client: OrbitClient) -> list[float]:
    """Return the milliseconds of each submission, without the first, which connects."""
    times = []
    for _ in range(tasks + 1):
        began = time.perf_counter()
        await client.submit("bench.kept", {}, key=make_key())
        times.append((time.perf_counter() - began) * 1000)
    return times[1:]


if __name__ == "__main__":
    main()

"""`python -m bench.sizing`: the disk space of each row, as a table.

These figures have no reference and no rounds, so they are not among the benchmarks.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import click

from bench.harness.meters import table_bytes
from bench.harness.rounds import Run
from bench.orbit import running_orbit
from bench.receiver import running_receiver

if TYPE_CHECKING:
    from collections.abc import Iterator

    from bench.orbit import Orbit

AT_A_TIME: Final = 32


@click.command(context_settings={"help_option_names": ["-h", "--help"]})
@click.option("--orders", default=10_000, show_default=True, help="Orders that go from the outbox to their result.")
def main(orders: int) -> None:
    """Measure the disk space of each row."""
    with running_orbit(Run("sizing")) as orbit:
        _place(orbit, orders)
        click.echo("| table | rows for an order | bytes for a row |\n| --- | --- | --- |")
        for line in _sizes(orbit, orders):
            click.echo(line)


def _place(orbit: Orbit, orders: int) -> None:
    ours = orbit.sandbox.receiver_dsn.database
    orbit.sql(f"CREATE TABLE {ours}.placed (order_key VARCHAR(32) PRIMARY KEY, paid BOOL NOT NULL)")
    with (
        orbit.agent("shop", str(AT_A_TIME)) as shop,
        orbit.agent("worker", str(AT_A_TIME)),
        running_receiver(orbit, shop, RECEIVER_HANDLER="bench.agents.on_result:payments") as receiver,
    ):
        shop.call("rush", orders=orders)
        receiver.until_acknowledged()
    orbit.sql(f"DROP TABLE {ours}.placed")


def _sizes(orbit: Orbit, orders: int) -> Iterator[str]:
    """Yield a line for each table that grows with the orders."""
    for database in (orbit.sandbox.platform_dsn.database, orbit.sandbox.receiver_dsn.database):
        for table, size in table_bytes(orbit.sandbox.server.admin, database).items():
            ((rows,),) = orbit.sql(f"SELECT COUNT(*) FROM {database}.{table}")
            if rows >= orders:
                yield f"| `{table}` | {rows / orders:.0f} | {round(size / rows, -1):,.0f} |"


if __name__ == "__main__":
    main()

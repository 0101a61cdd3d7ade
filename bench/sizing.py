"""`python -m bench.sizing`: the disk space of each row, and what `verify` and `prune` cost. It prints two tables.

These figures have no reference to compare with, so they are not among the benchmarks.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import click

from bench.harness.agent import AgentFailed
from bench.harness.meters import table_bytes
from bench.harness.rounds import Run
from bench.orbit import running_orbit
from bench.receiver import run_command, running_receiver

if TYPE_CHECKING:
    from collections.abc import Iterator

    from bench.orbit import Orbit

AT_A_TIME: Final = 32
NAME: Final = "backlog"
RESULT_BYTES: Final = 200
_UNPRUNED: Final = "SELECT 1 FROM {}.receiver_inbox WHERE event LIKE '%xxxxxxxx%' LIMIT 1"


@click.command(context_settings={"help_option_names": ["-h", "--help"]})
@click.option("--orders", default=10_000, show_default=True, help="Orders that go from the outbox to their result.")
@click.option("--events", default=100_000, show_default=True, help="Events in the inbox, for verify and prune.")
def main(orders: int, events: int) -> None:
    """Measure the disk space of each row, and the cost of `receiver verify` and `receiver prune`."""
    with running_orbit(Run("sizing")) as orbit:
        _place(orbit, orders)
        click.echo("| table | rows for an order | bytes for a row |\n| --- | --- | --- |")
        for line in _sizes(orbit, orders):
            click.echo(line)
        _store(orbit, events)
        click.echo("\n| command | events a second | peak memory |\n| --- | --- | --- |")
        for command in ("verify", "prune --older-than 1d"):
            took_s, mib = run_command(orbit, command, RECEIVER_NAME=NAME)
            click.echo(f"| `receiver {command}` | {events / took_s:,.0f} | {mib:.0f} MiB |")
        if orbit.sql(_UNPRUNED.format(orbit.sandbox.receiver_dsn.database)):
            raise AgentFailed("prune has left results")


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


def _store(orbit: Orbit, events: int) -> None:
    """Replace the inbox by events with results, which are old enough to be pruned."""
    ours = orbit.sandbox.receiver_dsn.database
    for table in ("inbox", "task_views", "outbox", "state"):
        orbit.sql(f"TRUNCATE TABLE {ours}.receiver_{table}")
    with (
        orbit.agent("producer") as producer,
        running_receiver(orbit, producer, RECEIVER_NAME=NAME) as receiver,
    ):
        receiver.gather(events, RESULT_BYTES)
        receiver.resume()
        for done in (*range(0, events, 10_000), events):
            receiver.until_committed(done)
        receiver.until_acknowledged()
    # The first subscription is paused, and prune would keep the events that it has yet to get.
    orbit.sql("DELETE FROM deliveries WHERE state = 'PENDING'")
    for table, column in (
        ("deliveries", "created_at"),
        (f"{ours}.receiver_inbox", "accepted_at"),
        (f"{ours}.receiver_task_views", "updated_at"),
    ):
        orbit.sql(f"UPDATE {table} SET {column} = {column} - INTERVAL 2 DAY")


if __name__ == "__main__":
    main()

"""The options and help texts of `receiver outbox`."""

from __future__ import annotations

from typing import Final

import click

from orbit.terminal.examples import examples
from orbit.terminal.options import json_option
from receiver.cli.lazy import LazyCommand

_keys_argument: Final = click.argument("keys", metavar="KEY...", nargs=-1)
_all_option: Final = click.option(
    "--all", "everything", is_flag=True, help="All refused tasks, except those of other queues."
)


@click.group()
def outbox() -> None:
    """Look at tasks that are not submitted yet.

    Your application commits tasks into the outbox, and a running receiver submits them to Orbit. A task that cannot be
    submitted as it is becomes `refused`, and stays until you retry or discard it. So does a task that a replay has made
    and that Orbit does not know. A task with `after` and the callback of a chord are `blocked` while they wait for
    others.
    """


@outbox.command("list", cls=LazyCommand, work="receiver.outbox.commands:list_entries")
@click.option("--all", "everything", is_flag=True, help="Also list tasks that were submitted or discarded.")
@json_option
def list_entries() -> None:
    """List refused, waiting and blocked tasks, with the reasons."""


@outbox.command(
    cls=LazyCommand,
    work="receiver.outbox.commands:retry",
    epilog=examples("receiver outbox retry order-17", "receiver outbox retry --all"),
)
@_keys_argument
@_all_option
@click.option("--to-this-queue", is_flag=True, help="Send tasks that name no queue to that of the credentials.")
def retry() -> None:
    """Requeue refused tasks, or start blocked ones.

    A running receiver then submits them. A task with `after` no longer waits for the others, whatever has become of
    them. That needs its KEY, and is not possible for the callback of a chord. A task whose key Orbit had before needs
    its KEY too, because a retry accepts Orbit's earlier task in its place.
    """


@outbox.command(
    cls=LazyCommand, work="receiver.outbox.commands:discard", epilog=examples("receiver outbox discard order-17")
)
@_keys_argument
@_all_option
def discard() -> None:
    """Give up tasks that are not submitted.

    Their keys become free in the outbox, so that your application can write corrected tasks. A key that Orbit
    already has with other content stays taken there. A blocked task needs its KEY. The tasks that have a discarded one
    in `after` are held, unless they have the option `after_any_end`.
    """


@outbox.command(cls=LazyCommand, work="receiver.outbox.commands:resubmit")
def resubmit() -> None:
    """Submit again all tasks that have no stored result.

    Run this after a restore of Orbit's database, which may have lost some. Orbit recognises those that it still has.
    """

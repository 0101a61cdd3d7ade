"""The options and help texts of `receiver outbox`. `receiver.commands.outbox` implements the commands.

The outbox is the table into which an application commits its tasks, and from which a receiver submits them to Orbit. A
KEY is a task's idempotency key. These commands are for an operator, when a task does not get through:

- A `refused` task was set aside, for example because Orbit rejects it. `retry` sends it again, and `discard` drops it.
- A *replay* calls the application's handler again after a restore from a backup. A task that the handler submits then
  is also refused if Orbit does not have it, because the same work may have been sent under another key before.
- A `blocked` task waits for other tasks: those whose keys are in its option `after`, or the header of its Celery chord.
  If a task in `after` fails or is discarded, the waiting task is *held* until an operator acts. With the option
  `after_any_end`, it starts however they have ended.

The docstrings below are the help texts. The functions have no bodies, because `LazyCommand` imports and calls the
function that `work` names instead.
"""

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


@outbox.command("list", cls=LazyCommand, work="receiver.commands.outbox:list_entries")
@click.option("--all", "everything", is_flag=True, help="Also list tasks that were submitted or discarded.")
@json_option
def list_entries() -> None:
    """List refused, waiting and blocked tasks, with the reasons."""


@outbox.command(
    cls=LazyCommand,
    work="receiver.commands.outbox:retry",
    epilog=examples("receiver outbox retry order-17", "receiver outbox retry --all"),
)
@_keys_argument
@_all_option
@click.option("--to-this-queue", is_flag=True, help="Send tasks that name no queue to that of the credentials.")
def retry() -> None:
    """Requeue refused tasks, or start blocked ones.

    A running receiver then submits them. A task with `after` no longer waits for the others, whatever has become of
    them. That needs its KEY, and is not possible for the callback of a chord.
    """


@outbox.command(
    cls=LazyCommand, work="receiver.commands.outbox:discard", epilog=examples("receiver outbox discard order-17")
)
@_keys_argument
@_all_option
def discard() -> None:
    """Give up tasks that are not submitted.

    Their keys become free in the outbox, so that your application can write corrected tasks. A key that Orbit
    already has with other content stays taken there. A blocked task needs its KEY. The tasks that have a discarded one
    in `after` are held, unless they have the option `after_any_end`.
    """


@outbox.command(cls=LazyCommand, work="receiver.commands.outbox:resubmit")
def resubmit() -> None:
    """Submit again all tasks that have no stored result.

    Run this after a restore of Orbit's database, which may have lost some. Orbit recognises those that it still has.
    """

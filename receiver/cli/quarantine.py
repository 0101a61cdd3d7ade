"""The options and help texts of `receiver quarantine`."""

from __future__ import annotations

from functools import partial
from typing import Final

import click

from orbit.protocol.limits import Limits
from orbit.terminal.examples import examples
from orbit.terminal.ids import IdArgument
from orbit.terminal.options import json_option
from receiver.cli.lazy import LazyCommand
from receiver.cli.options import single_option

_delivery_ids_argument: Final = click.argument("delivery_ids", metavar="DELIVERY_ID...", nargs=-1, type=IdArgument())
_cause_option: Final = single_option(
    "--cause",
    metavar="TEXT",
    help="Those with this cause, as `receiver status` prints it, or with this class of exception, such as KeyError. An"
    " unknown cause gives the exit code 1.",
)
_attempts_option: Final = partial(click.option, "--attempts", type=click.IntRange(1, Limits().grant_max))


@click.group()
def quarantine() -> None:
    """Look at refused events and try them again.

    The receiver keeps events that conflict with stored ones, invalid events, and those for which your handler failed.
    They are not acknowledged, so Orbit sends them again, with growing delays, until their deliveries are EXPIRED. Each
    is named by the id of its delivery.
    """


@quarantine.command("list", cls=LazyCommand, work="receiver.cli.commands.quarantine:list_entries")
@click.option("--all", "everything", is_flag=True, help="Also list events that were stored later or discarded.")
@json_option
def list_entries() -> None:
    """List refused events and their causes, newest first. At most 1,000 are kept; `receiver status` counts all."""


@quarantine.command(cls=LazyCommand, work="receiver.cli.commands.quarantine:show")
@click.argument("delivery_id", type=IdArgument())
@click.option("--show-event", is_flag=True, help="Also print the event, with its result.")
@click.option("--show-error", is_flag=True, help="Also print the message and traceback of your handler's exception.")
@json_option
def show() -> None:
    """Show a refused event, and how it differs from the stored one.

    `different_members` lists the JSON fields in which the two events differ.
    """


@quarantine.command(
    cls=LazyCommand,
    work="receiver.cli.commands.quarantine_retry:retry",
    epilog=examples("receiver quarantine retry DELIVERY_ID", "receiver quarantine retry --all"),
)
@_delivery_ids_argument
@click.option("--all", "everything", is_flag=True, help="Try all unresolved events, oldest first.")
@click.option("--include-discarded", is_flag=True, help="Store the named events even if they were discarded.")
@json_option
def retry() -> None:
    """Store refused events after their cause was removed.

    They are stored in order, by the same rules as events that have just arrived, and your own function in
    RECEIVER_HANDLER is called. This needs the settings of `receiver consume`. An event that is still refused stays
    where it is. Orbit then has the stored ones as acknowledged. It refuses to run during a restore.

    Your function gets a minute for each event. --all skips an event that is no newer than pruned ones, because your
    function has probably had it. To store that one, name its id.

    The exit code is 0 if all events are stored, and 1 otherwise. You can interrupt the command, and repeat it to go on.
    """


@quarantine.command(
    cls=LazyCommand,
    work="receiver.cli.commands.quarantine:redeliver",
    epilog=examples("receiver quarantine redeliver", "receiver quarantine redeliver --cause KeyError"),
)
@_cause_option
@_attempts_option(default=5, show_default=True, help="Number of new attempts for each EXPIRED delivery.")
def redeliver() -> None:
    """Let Orbit send all failed results again now.

    Run this after a repair. Results that wait for their next attempt come at once, and this try uses no attempt. Those
    that are EXPIRED get new attempts, which needs the permission events:manage. Discarded results stay discarded.
    """


@quarantine.command(
    cls=LazyCommand,
    work="receiver.cli.commands.quarantine:discard",
    epilog=examples("receiver quarantine discard DELIVERY_ID", "receiver quarantine discard --cause invalid"),
)
@_delivery_ids_argument
@_cause_option
@click.option("--delivery", "strict", is_flag=True, help="Exit with 1 if a delivery could not be discarded in Orbit.")
def discard() -> None:
    """Give up refused events, here and in Orbit.

    They are not stored, listed or counted any more. Nothing is deleted. Orbit's part needs the permission
    events:manage. If it fails, the receiver still does not store the events, and the command says what remains to do.
    """


@quarantine.command(cls=LazyCommand, work="receiver.cli.commands.quarantine:expired")
@json_option
def expired() -> None:
    """List deliveries that Orbit has given up, oldest first.

    They have no attempts left. `quarantine` says what the receiver knows about the event; without it, the quarantine
    was full or the event was not refused, and `cause` or the receiver's log has the reason.
    """


@quarantine.command(
    cls=LazyCommand,
    work="receiver.cli.commands.quarantine:grant",
    epilog=examples(
        "receiver quarantine grant DELIVERY_ID --attempts 5", "receiver quarantine grant --all --attempts 5"
    ),
)
@_delivery_ids_argument
@click.option("--all", "everything", is_flag=True, help="All deliveries of the subscription that are EXPIRED now.")
@_attempts_option(required=True, help="Number of additional attempts.")
def grant() -> None:
    """Let Orbit send expired deliveries again.

    First remove the reason why they expired. Needs the permission events:manage.
    """

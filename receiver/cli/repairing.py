"""The options and help texts of the commands that repair or remove what is stored."""

from __future__ import annotations

from datetime import timedelta
from typing import Final

import click

from orbit.terminal.durations import Period
from orbit.terminal.examples import examples
from orbit.terminal.ids import TaskIdArgument
from orbit.terminal.times import Since
from receiver.cli.lazy import LazyCommand
from receiver.cli.options import log_level_option, parse_message_part, single_option

MIN_PRUNE_AGE: Final = timedelta(days=1)
MAX_PRUNE_AGE: Final = timedelta(days=36500)


@click.command(cls=LazyCommand, work="receiver.cli.commands.bind:bind", epilog=examples("receiver bind"))
@click.option("--take-outbox", is_flag=True, help="Take the outbox from another Orbit application.")
def bind() -> None:
    """Bind the subscription to this name, database and handler.

    The first `receiver consume` does this by itself. Run it to change RECEIVER_NAME or the database, or to go on
    without RECEIVER_HANDLER. Stop the subscription's receivers first. Needs the permission events:manage.

    For a new name, set RECEIVER_NAME to it, and ORBIT_SUBSCRIPTION_ID to the old name's subscription.

    A copy of the database under another name needs this too. It then takes the original's place, so never run it on a
    staging copy that has production's credentials for Orbit.

    Only one Orbit application submits the outbox's tasks. To change it, let its tasks finish, run this with
    --take-outbox and the new credentials, and restart the receivers. Tasks that wait in the outbox are then set aside
    for `receiver outbox retry` or `discard`.
    """


@click.command(
    cls=LazyCommand,
    work="receiver.cli.commands.dismiss:dismiss",
    epilog=examples("receiver dismiss", "receiver dismiss --gap"),
)
@click.option("--missing", is_flag=True, help="Give up the results that were acknowledged and are not stored.")
@click.option("--gap", is_flag=True, help="Give up the results that were missed while the subscription was closed.")
@click.option("--earlier", is_flag=True, help="Give up the results from before the subscription.")
@click.option("--unhandled", is_flag=True, help="Give up the results that were stored while no handler was set.")
def dismiss() -> None:
    """Clear the reports of problems that you have dealt with.

    Until you run this, `receiver status` reports a write that was not part of its event's transaction, lost
    results that Orbit no longer has, and lost chords, because your rows may be doubled, missing or wrong. What happens
    again is reported again.

    This also gives up each chord whose internal task was cancelled before it could send the callback.

    Also run it after the last worker with --beat has stopped for good, or `status` reports a missing scheduler.

    With an option, it does none of that. Instead, it gives up the results that the option names, so that your handler
    never gets them. That needs the permission events:manage.
    """


@click.command(
    cls=LazyCommand,
    work="receiver.cli.commands.prune:prune",
    epilog=examples(
        "receiver prune --older-than 90d --dry-run",
        "receiver prune --older-than 90d",
        "receiver prune --messages --older-than 35d",
        "receiver prune --messages --source stripe --key evt_123",
        "receiver prune --keys --older-than 730d",
    ),
)
@click.option(
    "--older-than",
    type=Period(MIN_PRUNE_AGE, MAX_PRUNE_AGE),
    help="The minimum age of what is removed, such as 90d; at least 1d. Required, except with --key.",
)
@click.option("--dry-run", is_flag=True, help="Change nothing, and say what would be removed.")
@click.option(
    "--tasks",
    "whole_tasks",
    is_flag=True,
    help="Remove all rows of old tasks, with their views and discarded results. This needs ORBIT_RECEIVER_PRUNE_DSN.",
)
@click.option(
    "--messages", is_flag=True, help="Remove old messages of first_time, and nothing else. This needs no Orbit."
)
@click.option("--keys", is_flag=True, help="Have Orbit forget the keys of removed tasks, and nothing else.")
@click.option("--source", multiple=True, callback=parse_message_part, help="With --key: the source of that message.")
@click.option(
    "--key", multiple=True, callback=parse_message_part, help="With --messages or --keys: only this one, of any age."
)
@log_level_option
def prune() -> None:
    """Remove the results of old events from the inbox.

    Everything else stays: the ids, the digests and the versions, so a late duplicate is still recognised, and the views
    with the newest result of each task. Receivers can keep running. It is safe to interrupt and to repeat.

    It first asks Orbit, and keeps every event that can still be delivered or retried. With --tasks, it only removes
    tasks that Orbit has removed too (see orbit-admin queue retention). It refuses if a replay of missed results or an
    unfinished rebuild needs what it would remove.

    It also deletes old rows of the outbox that are discarded or have a result, which needs the privilege DELETE.
    While a separate Orbit has a row's task, only its request is removed.

    This is for one RECEIVER_NAME and queue. It needs ORBIT_URL and credentials with the permission events:read.

    Only --keys frees the keys of tasks that retention has removed: those first submitted before --older-than, or the
    one in --key. Such a key then runs again. This needs the permission queues:manage.

    Only --messages removes the messages of first_time: the old ones of all sources, or the one with --source and --key.
    A later copy then counts as new. This only needs the database, with SELECT and DELETE on receiver_messages. With
    --key, the exit code is 1 if there is no such message, or if it may remain in one of Django's databases.
    """


@click.command(
    "rebuild-view",
    cls=LazyCommand,
    work="receiver.cli.commands.rebuild_view:rebuild_view",
    epilog=examples("receiver rebuild-view --dry-run", "receiver rebuild-view"),
)
@single_option("--task", "task_id", metavar="ID", type=TaskIdArgument(), help="Only rebuild the view of this task.")
@click.option("--dry-run", is_flag=True, help="Change nothing, and say how many views would change.")
@click.option(
    "--include-refused",
    is_flag=True,
    help="Also rebuild the views of tasks with an unresolved conflicting or invalid event. First make sure"
    " that the stored events are right.",
)
@log_level_option
def rebuild_view() -> None:
    """Repair views that do not fit the stored events.

    It prints the number of changes. Receivers can keep running. It deletes nothing, and does not change views whose
    last event is missing. It also skips and lists tasks with a conflicting or invalid event in the quarantine,
    because that event may be the correct one. A task whose handler has failed is not skipped. The account needs SELECT,
    INSERT and UPDATE.

    The exit code is 0 if no problems remain, and 1 otherwise.
    """


@click.command(
    cls=LazyCommand,
    work="receiver.cli.commands.replay:replay",
    epilog=examples("receiver replay --missing", "receiver replay --earlier --since 7d --dry-run"),
)
@click.option("--missing", is_flag=True, help="All results that were acknowledged and are not stored.")
@click.option("--gap", is_flag=True, help="The results that were missed while the subscription was closed.")
@click.option("--earlier", is_flag=True, help="The application's results from before the subscription.")
@click.option("--unhandled", is_flag=True, help="The results that were stored while no handler was set.")
@click.option(
    "--since",
    type=Since(),
    help="Like --all, or with --gap or --earlier: from this time on (UTC without an offset), or of this age: 12h.",
)
@single_option("--task", "task_id", type=TaskIdArgument(), help="The results of this task, of any time.")
@click.option("--all", "everything", is_flag=True, help="All results that the subscription was sent or is owed.")
@click.option(
    "--accept-other-arguments",
    is_flag=True,
    help="Also store the results of follow-up tasks that ran with other arguments than your code now gives them.",
)
@click.option(
    "--accept-lost-rows",
    is_flag=True,
    help="Also store the results of orders that the restore has lost, and those of them that wait in the quarantine."
    " First make sure that no new order has, or can get, the id of a lost one.",
)
@click.option("--yes", is_flag=True, help="Go on although other code may have written these results' rows.")
@click.option("--dry-run", is_flag=True, help="Change nothing, and count what would be stored.")
@log_level_option
def replay() -> None:
    """Get results from Orbit that the inbox lacks.

    Each is stored as if it had just arrived, with your function in RECEIVER_HANDLER. Stored, pruned and discarded
    events are skipped. Receivers can keep running. It is safe to interrupt and to repeat.

    This needs the settings of `receiver consume`. Results from before the subscription need the permission
    tasks:read. The exit code is 1 if an event was refused.
    """

"""The options and help texts of the commands that repair or remove what is stored."""

from __future__ import annotations

from datetime import timedelta
from typing import Final

import click

from orbit.terminal.durations import Duration
from orbit.terminal.examples import examples
from orbit.terminal.ids import TaskIdArgument
from orbit.terminal.times import Since
from receiver.cli.lazy import LazyCommand
from receiver.cli.options import log_level_option, parse_message_part, single_option

MIN_PRUNE_AGE: Final = timedelta(days=1)
MAX_PRUNE_AGE: Final = timedelta(days=36500)


@click.command(cls=LazyCommand, work="receiver.cli.commands.bind:bind", epilog=examples("receiver bind"))
def bind() -> None:
    """Bind the subscription to this name, database and handler.

    The first `receiver consume` does this by itself. Run it to change RECEIVER_NAME or the database, or to go on
    without RECEIVER_HANDLER. Stop the subscription's receivers first. Needs the permission events:manage.

    For a new name, set RECEIVER_NAME to it, and ORBIT_SUBSCRIPTION_ID to the old name's subscription.

    A copy of the database under another name needs this too. It then takes the original's place, so never run it on a
    staging copy that has production's credentials for Orbit.

    It also lets a receiver of another Orbit application submit the outbox's tasks.
    """


@click.command(cls=LazyCommand, work="receiver.cli.commands.dismiss:dismiss", epilog=examples("receiver dismiss"))
def dismiss() -> None:
    """Clear the reports of problems that you have dealt with.

    Until you run this, `receiver status` reports a write that was not part of its event's transaction, lost
    results that Orbit no longer has, lost chords, and tasks that had other arguments in a replay, because your rows may
    be doubled, missing or wrong. What happens again is reported again.

    If nothing else is reported, this gives up the results that were missed while the subscription was closed.

    This also gives up each chord whose internal task was cancelled before it could send the callback.

    Also run it after the last worker with --beat has stopped for good, or `status` reports a missing scheduler.
    """


@click.command(
    cls=LazyCommand,
    work="receiver.cli.commands.prune:prune",
    epilog=examples(
        "receiver prune --older-than 90d --dry-run",
        "receiver prune --older-than 90d",
        "receiver prune --messages --older-than 35d",
        "receiver prune --messages --source stripe --key evt_123",
    ),
)
@click.option(
    "--older-than",
    type=Duration(MIN_PRUNE_AGE, MAX_PRUNE_AGE),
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
@click.option("--source", multiple=True, callback=parse_message_part, help="With --key: the source of that message.")
@click.option(
    "--key", multiple=True, callback=parse_message_part, help="With --messages: remove only this message, of any age."
)
@log_level_option
def prune() -> None:
    """Remove the results of old events from the inbox.

    Everything else stays: the ids, the digests and the versions, so a late duplicate is still recognised, and the views
    with the newest result of each task. Receivers can keep running. It is safe to interrupt and to repeat.

    It first asks Orbit, and keeps every event that can still be delivered or retried. With --tasks, it only removes
    tasks that Orbit has removed too (see orbit-admin queue retention).

    It also deletes old rows of the outbox that are discarded or have a result, which needs the privilege DELETE.

    This is for one RECEIVER_NAME and queue. It needs ORBIT_URL and credentials with the permission events:read.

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
    epilog=examples("receiver replay --missing", "receiver replay --since 7d --dry-run"),
)
@click.option("--missing", is_flag=True, help="All results that were acknowledged and are not stored.")
@click.option("--gap", is_flag=True, help="The results that were missed while the subscription was closed.")
@click.option("--since", type=Since(), help="Results from this time on (UTC without an offset), or of this age: 12h.")
@single_option("--task", "task_id", type=TaskIdArgument(), help="The results of this task.")
@click.option("--all", "everything", is_flag=True, help="All results that Orbit has.")
@click.option("--dry-run", is_flag=True, help="Change nothing, and count what would be stored.")
@log_level_option
def replay() -> None:
    """Get results from Orbit that the inbox lacks.

    Each is stored as if it had just arrived, with your function in RECEIVER_HANDLER. Stored, pruned and discarded
    events are skipped. Receivers can keep running. It is safe to interrupt and to repeat.

    This needs the settings of `receiver consume`. With the permission tasks:read, --since, --task and --all also get
    the application's results from before the subscription. The exit code is 1 if an event was refused.
    """


@click.command(
    cls=LazyCommand,
    work="receiver.cli.commands.reprocess:reprocess",
    epilog=examples("receiver reprocess --run fix-totals --handler shop:on_result"),
)
@click.option("--run", "name", metavar="NAME", required=True, help="The name under which the position is stored.")
@click.option("--handler", "function", metavar="MODULE:FUNCTION", required=True, help="The function to call.")
@log_level_option
def reprocess() -> None:
    """Run a function over the stored events.

    Use it to fill a new table, or to repair what a handler's bug has written. The function takes effect once for each
    event and run. After an interruption or a failure, the same command resumes. Receivers can run meanwhile, if the
    function is idempotent.

    This is for one RECEIVER_NAME, with its earlier names, and one queue. It has the settings of
    `receiver consume`, but does not ask Orbit.
    """

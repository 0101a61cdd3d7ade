"""The options and help texts of the read-only commands: doctor, status, tasks, show, tail and verify."""

from __future__ import annotations

from typing import Final

import click

from orbit.protocol.errors import InvalidValue
from orbit.protocol.json.values import parse_key
from orbit.terminal.examples import examples
from orbit.terminal.ids import IdArgument, TaskIdArgument
from orbit.terminal.options import json_option
from receiver.cli.lazy import LazyCommand
from receiver.cli.options import http_option, log_level_option, parse_message_part
from receiver.core.repair.verify.rules import Problem

TAIL_MAX: Final = 200
"""The limit of `receiver tail --lines`. That command reads the earlier events in one page of this size."""

_STATES: Final = ("scheduled", "waiting", "running", "succeeded", "failed", "needs_review", "cancelled")
_show_result_option: Final = click.option("--show-result", is_flag=True, help="Also print the result.")


def _parse_key_option(_: click.Context, __: click.Parameter, value: str | None) -> str | None:
    try:
        return None if value is None else parse_key(value, "key")
    except InvalidValue as error:
        raise click.BadParameter(error.reason) from None


@click.command(
    cls=LazyCommand,
    work="receiver.cli.commands.doctor:doctor",
    epilog=examples("receiver doctor", "receiver doctor --json"),
)
@json_option
def doctor() -> None:
    """Find out why consume does not start, and say what to do.

    This checks the settings, the subscription, the server and the tables as `receiver consume` does when it starts, but
    it does not end at the first problem. It also warns about privileges that the database account does not need,
    and about the problems that `receiver status` finds.

    The exit code is 0 if consume can start, and 1 otherwise.

    If neither the settings nor the database show any use of an Orbit, it checks what first_time needs instead.
    """


@click.command(
    cls=LazyCommand,
    work="receiver.cli.commands.status:status",
    epilog=examples("receiver status --http 127.0.0.1:9464"),
)
@http_option(
    help="Also check the running receiver that was started with this --http address.",
)
@json_option
def status() -> None:
    """Show whether everything works.

    This checks the database, Orbit, and with --http a running receiver. The exit code is 0 if there are no problems,
    and 1 otherwise. `verdict` sums these up in one sentence, and `warnings` has uncertain findings.
    `left_out` says what was not checked, and which permission that needs. It does not affect the exit code.

    Results: `behind_s` is the age of the oldest unacknowledged delivery. `stored_last_24_h` counts the events of all
    instances. `failing` counts the results that have failed, until they are stored or discarded. The quarantine only
    keeps the first 1,000. `results_failed` is their share of `tasks_failed`. It is a problem if results wait for 45 s,
    and no receiver takes them, or none is stored.

    Lost results: the command looks for Orbit's acknowledged events in the inbox. Orbit has deleted those up to
    `not_compared_until`, and only remembers the newest of them, so earlier losses cannot be detected.

    Tasks: `tasks_failed` counts failures. `tasks_not_started` counts tasks that
    failed while waiting for a worker, and `tasks_needing_review` those with an unknown outcome. All three leave out
    tasks that were retried. Reviews and unstarted tasks do not affect the exit code, and counting them needs
    tasks:read. The fields `outbox_…` count tasks that have not reached Orbit yet, up to 1,000.

    Flows: `flows_waiting` counts the chords and the tasks with `after` that are waiting normally. `flows_stalled` has
    those that no remaining task can complete. These are problems, as are a task that is held by a failed or missing
    dependency, a lost chord, and an internal task that keeps failing. A failed chord is listed, but does not affect
    the exit code, because Celery reports it to your application.

    Scheduler: with `receiver work --beat`, `beat_in_charge` is the worker that runs Celery's scheduler, and
    `beat_entries` has the last run of each entry, up to 1,000. It is a problem if the scheduler fails, or if no worker
    runs it for a minute.

    If a count has reached its limit, a field with the suffix `_capped` says so. Pending and leased deliveries are
    counted up to 200. Row counts are MySQL's estimates, so a low one does not mean that rows are lost.
    """


@click.command(
    cls=LazyCommand,
    work="receiver.tracking.commands.tasks:tasks",
    epilog=examples("receiver tasks", "receiver tasks --state waiting --queue mail"),
)
@click.option(
    "--state",
    "states",
    type=click.Choice(_STATES),
    multiple=True,
    help="The tasks in this state, whether or not they need an operator.",
)
@click.option("--name", "names", metavar="NAME,...", multiple=True, help="Only those with this name.")
@click.option(
    "--queue", "queues", metavar="NAME,...", multiple=True, help="Only those in this queue, such as one of Celery."
)
@click.option("--limit", type=click.IntRange(1), default=1000, show_default=True, help="The most tasks to print.")
@json_option
def tasks() -> None:
    """List the tasks that need an operator.

    These need a review, are held by a failed or missing dependency, or have failed.
    A task and its retries share one line, with the state that the dashboard shows. The newest come first.

    Repeat --state, --name or --queue to list the tasks of each value in turn. Commas also separate names and queues.
    """


@click.group()
def show() -> None:
    """Show what is stored about a task, event or message."""


@show.command("task", cls=LazyCommand, work="receiver.tracking.commands.show:show_task")
@click.argument("task_id", type=TaskIdArgument(), required=False)
@click.option(
    "--key", callback=_parse_key_option, help="Instead of TASK_ID: the task with this operation key, or its last retry."
)
@_show_result_option
@json_option
def show_task() -> None:
    """Show the view of a task: its newest known state.

    One line on stderr says how far the task and its result have come, in the words of the dashboard.

    If a result of the task has failed, this says so, with the cause and the id of its delivery. With --key, it also
    says what has become of the task in the outbox. The exit code is 1 while no result is stored.

    With Celery's id as TASK_ID, this shows the newest task with that id, its call, its retries and its last exception.
    Orbit finds them, so the credential needs tasks:read.

    For a task that waits for others, this says what it waits for. A chord is found by the id of its group or callback.
    """


@show.command("event", cls=LazyCommand, work="receiver.cli.commands.show:show_event")
@click.argument("event_id", type=IdArgument())
@_show_result_option
@json_option
def show_event() -> None:
    """Show a stored event.

    `intact` is false if the text no longer has the digest with which it was stored, or has another id than the row.
    `event_id_in_text` is then this other id. `pruned` is true if `receiver prune` has removed the result, and
    `result_sha256` is then its digest.
    """


@show.command(
    "message",
    cls=LazyCommand,
    work="receiver.receipts.commands.messages:show_message",
    epilog=examples("receiver show message evt_123", "receiver show message evt_123 --source stripe"),
)
@click.argument("key", callback=parse_message_part)
@click.option("--source", multiple=True, callback=parse_message_part, help="Only search this source.")
@json_option
def show_message() -> None:
    """Show when a message of first_time arrived.

    This prints each source that has KEY, also in Django's other databases, and needs no Orbit. Without --source, KEY
    can be SOURCE:KEY. Write a key of several parts as it is stored: '["order","7"]'.

    The exit code is 1 if there is no such message, or if a database could not be searched.
    """


@click.command(
    cls=LazyCommand,
    work="receiver.cli.commands.tail:tail",
    epilog=examples("receiver tail", "receiver tail --lines 0 --json"),
)
@click.option(
    "-n", "--lines", type=click.IntRange(0, TAIL_MAX), default=10, show_default=True, help="Number of earlier events."
)
@json_option
def tail() -> None:
    """Print events when they are stored, until Ctrl-C.

    This shows the events of all instances with this RECEIVER_NAME and queue, but not those that were refused; the log
    has them. An inbox with many rows needs an index for this; the command tells you which.
    """


@click.command(
    "verify",
    cls=LazyCommand,
    work="receiver.cli.commands.verify:verify",
    epilog=examples("receiver verify", "receiver verify --platform --json"),
)
@click.option(
    "--platform",
    is_flag=True,
    help="Also find results that Orbit does not deliver any more, but that are not stored, views that"
    " disagree with Orbit, and tasks of the outbox that Orbit has lost. This needs the same settings as consume.",
)
@click.option(
    "--ignore",
    "ignored",
    type=click.Choice([problem.value for problem in Problem]),
    metavar="PROBLEM",
    multiple=True,
    help="Leave out a kind of problem that you have dealt with, such as two_ends. It can be repeated.",
)
@json_option
@log_level_option
def verify() -> None:
    """Check all stored events and views.

    It prints one line for each problem, with the ids of the event and the task, and changes nothing. A refused event
    that waits for an operator is a problem too. Receivers can keep running. The account needs SELECT.

    The exit code is 0 if there are no problems, and 1 otherwise.
    """

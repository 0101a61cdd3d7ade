"""`orbit task submit`: submit one task, or those of a file."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from typing import IO, Any, Final

import click
from msgspec import UNSET

from orbit.cli.many import submit_lines, task_of, warn_of_single_attempt
from orbit.cli.run import key_option, operation_key, run, say
from orbit.cli.task_options import task_members, task_options, warn_of_short_timeout, with_timeout
from orbit.cli.watch import TASK_FIRST, check, show_result_option
from orbit.protocol.errors import InvalidValue
from orbit.protocol.json.typed import typed_time
from orbit.protocol.json.values import parse_any_time, parse_time
from orbit.runtime.process.loop import cancelled_at_exit
from orbit.sdk import OrbitClient, OrbitError, Task, TaskState
from orbit.sdk.submission import TIMEOUT_MS, send_either
from orbit.terminal.examples import examples
from orbit.terminal.printer import Printer, json_option
from orbit.terminal.shell import option

UNTAKEN_S: Final = 5.0
"""After this time, --wait says that no worker has taken the task."""

wait_option: Final = click.option(
    "--wait", "waiting", is_flag=True, help="Wait until the task is over. The exit code is 1 if it has not succeeded."
)

_EXAMPLES: Final = examples(
    """orbit task submit text.normalize --payload '{"text": " a "}' --wait --show-result""",
    "orbit task submit invoice.send --payload-file invoice.json --key invoice-17 --max-attempts 5",
    "orbit task submit invoice.remind --payload 17 --key remind-17 --delay 3d",
    "orbit task submit invoice.send --from invoices.jsonl",
)
_FROM: Final = """

With --from, each line of the file is a task with its own operation_key:

\b
  {"operation_key": "order-17", "handler": "invoice.send", "payload": {"order": 17}}

A line can have all members of a task in the HTTP interface. The arguments of the command are the defaults. The command
prints a result for each line. After an interruption, run it again: no task is submitted twice. A file is
checked before anything is submitted; the lines of a pipe are submitted as they come."""


def _utc(_: click.Context, __: click.Parameter, value: str | None) -> str | None:
    try:
        return None if value is None else parse_any_time(typed_time(value, "time"), "time")[1]
    except InvalidValue as error:
        raise click.BadParameter(error.reason) from None


@click.command(epilog=_EXAMPLES + _FROM)
@click.argument("handler", metavar="[TASK_TYPE]", required=False)
@task_options()
@click.option("--not-before", callback=_utc, help="Start the task at this time, such as 2026-01-31T08:15:00Z.")
@click.option(
    "--latest-start",
    "latest_start_at",
    callback=_utc,
    help="Start no attempt after this time, such as 2026-01-31T08:15:00Z.",
)
@wait_option
@show_result_option
@click.option(
    "--from",
    "lines",
    type=click.File("rb"),
    default=None,
    help="Submit many tasks: a JSON object on each line, or a JSON array; - is stdin.",
)
@key_option
@json_option
def submit(
    *, waiting: bool, show_result: bool, lines: IO[bytes] | None, key: str | None, as_json: bool, **options: Any
) -> None:
    """Submit a task of TASK_TYPE, such as text.normalize.

    The task goes to the queue of the credentials.
    """
    members = task_members(options)
    content = members.pop("payload", None)
    if "delay_ms" in members and "not_before" in members:
        raise click.UsageError("give --delay or --not-before, not both")
    if lines is not None:
        if content is not None or key is not None or waiting:
            raise click.UsageError(
                "with --from, each line has its own payload and operation_key; --wait is not possible"
            )
        warn_of_short_timeout(members, TIMEOUT_MS)  # a line is a task of the HTTP interface, and has its default
        run(lambda client: submit_lines(client, lines, members, as_json=as_json))
        return
    if "handler" not in members:
        raise click.UsageError("Missing argument 'TASK_TYPE'.")
    if content is None:
        raise click.UsageError("give either --payload or --payload-file")
    out = Printer(as_json, TASK_FIRST, {"result"} if show_result else set())
    name = operation_key(key)

    async def work(client: OrbitClient) -> None:
        wanted = task_of({"queue_id": client.credentials.queue_id, **members, "payload": content})
        warn_of_single_attempt([wanted])
        accepted = await send_either(partial(client.submit_task, name), *with_timeout(wanted, members))
        await print_submitted(client, accepted.task, out, waiting=waiting)

    if_taken = (
        "for a new task, use another --key. To see the task that has this key, run `orbit task show"
        f" {option('--key', name)}`. If that one has failed, was cancelled or needs review, `orbit task retry TASK_ID`"
        " runs it again with its old content"
    )
    run(work, key=name, if_taken=if_taken)


async def print_submitted(client: OrbitClient, task: Task, out: Printer, *, waiting: bool) -> None:
    """Print a task at once, or when it is over. In that case, raise Failed unless it has succeeded."""
    first, last = task.available_at, task.latest_start_at
    if first and last and parse_time(first, "available_at") >= parse_time(last, "latest_start_at"):
        say(f"warning: the task will fail: it cannot start before {first}, which is too late for --latest-start")
    if not waiting:
        out(task)
        return
    later = "" if first in (UNSET, task.created_at) else f" to start at {first}"
    say(f"submitted {task.task_id}{later}; waiting until it is over")
    async with cancelled_at_exit(asyncio.create_task(explain_wait(client, task))):
        task = await client.task(task.task_id).wait()
    out(task)
    check(task)


async def explain_wait(client: OrbitClient, task: Task) -> None:
    """Say so if no worker takes the task. Orbit does not tell which workers there are, so this names all causes."""
    start = parse_time(task.available_at or task.created_at, "available_at")
    await asyncio.sleep(max(0.0, (start - datetime.now(UTC)).total_seconds()) + UNTAKEN_S)
    with suppress(OrbitError):  # the wait itself reports what lasts
        task = await client.get_task(task.task_id)
        if task.state is not TaskState.WAITING or task.attempt_count:
            return
        queues = [queue for queue in (await client.list_queues()).queues if queue.queue_id == task.queue_id]
        if any(queue.paused for queue in queues):
            say("no worker gets the task, because the queue is paused; to resume it, run: orbit queue resume")
            return
        causes = ["all such workers are busy"]
        if task.concurrency_key:
            causes.append("another task has its concurrency key")
        if any(queue.concurrency_limit or queue.start_limit for queue in queues):
            causes.append("a limit of the queue is reached")
        say(
            f"no worker has taken the task yet: either no worker of this queue has the task type {task.handler}"
            f" (version {task.handler_version}, payload version {task.payload_version}), or {', or '.join(causes)}."
            " Check the name, and that a worker runs; this command goes on waiting"
        )

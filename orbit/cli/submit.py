"""`orbit task submit`: submit one task, or those of a file."""

from __future__ import annotations

from datetime import timedelta
from typing import IO, Final

import click

from orbit.cli.documents import given
from orbit.cli.many import submit_lines, task_of, warn_of_single_attempt
from orbit.cli.run import key_option, operation_key, run, say
from orbit.cli.watch import TASK_FIRST, check, show_result_option
from orbit.protocol.errors import InvalidValue
from orbit.protocol.http.tasks import DAY_MS, EXECUTION_MS_MIN
from orbit.protocol.json import strict
from orbit.protocol.json.typed import typed_time
from orbit.protocol.json.values import parse_any_time
from orbit.sdk import OrbitClient, RecoverySafety
from orbit.terminal.durations import Duration, milliseconds
from orbit.terminal.examples import examples
from orbit.terminal.printer import Printer, json_option

_DAY: Final = timedelta(milliseconds=DAY_MS)
_EXECUTION_MIN: Final = timedelta(milliseconds=EXECUTION_MS_MIN)

_EXAMPLES: Final = examples(
    """orbit task submit text.normalize --payload '{"text": " a "}' --wait --show-result""",
    "orbit task submit invoice.send --payload-file invoice.json --key invoice-17 --max-attempts 5",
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


def _labels(_: click.Context, __: click.Parameter, values: tuple[str, ...]) -> dict[str, strict.Value]:
    labels: dict[str, strict.Value] = {}
    for one in values:
        name, equals, value = one.partition("=")
        if not equals or name in labels or not one.isprintable():
            raise click.BadParameter(f"{one!r} must be a printable NAME=VALUE, and each name can be given once")
        labels[name] = value
    return labels


@click.command(epilog=_EXAMPLES + _FROM)
@click.argument("handler", required=False)
@click.option("--handler-version", default="v1", show_default=True, help="The version of the handler.")
@click.option("--payload-version", default="v1", show_default=True, help="The version of the payload's format.")
@click.option("--payload", default=None, help="The payload as JSON.")
@click.option("--payload-file", type=click.File("rb"), default=None, help="A file with the payload; - is stdin.")
@click.option(
    "--idempotent",
    is_flag=True,
    help="It is safe to run the task twice, so retry an unknown effect, up to --max-attempts.",
)
@click.option(
    "--max-attempts", type=click.IntRange(1, 100), default=1, show_default=True, help="Maximum number of attempts."
)
@click.option(
    "--retry-delay",
    type=Duration(timedelta(milliseconds=1), _DAY),
    default="1s",
    show_default=True,
    help="The wait before the second attempt; it grows with each attempt.",
)
@click.option(
    "--max-retry-delay",
    type=Duration(timedelta(milliseconds=1), _DAY),
    default="1m",
    show_default=True,
    help="The longest wait between two attempts.",
)
@click.option(
    "--attempt-timeout",
    type=Duration(_EXECUTION_MIN, _DAY),
    default="5m",
    show_default=True,
    help="Maximum time for each attempt.",
)
@click.option(
    "--timeout",
    type=Duration(_EXECUTION_MIN, 30 * _DAY),
    default="1h",
    show_default=True,
    help="Maximum time for the whole task, from now on.",
)
@click.option(
    "--latest-start",
    callback=_utc,
    default=None,
    help="Start no attempt after this time, such as 2026-01-31T08:15:00Z.",
)
@click.option(
    "--priority",
    type=click.IntRange(0, 9),
    default=0,
    show_default=True,
    help="Tasks with a higher number start first.",
)
@click.option(
    "--label",
    "labels",
    multiple=True,
    callback=_labels,
    metavar="NAME=VALUE",
    help="A label for the task and its events; at most 8.",
)
@click.option("--concurrency-key", default=None, help="Only one task with this key runs at a time in the queue.")
@click.option(
    "--wait", "waiting", is_flag=True, help="Wait until the task is over. The exit code is 1 if it has not succeeded."
)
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
    handler: str | None,
    *,
    handler_version: str,
    payload_version: str,
    payload: str | None,
    payload_file: IO[bytes] | None,
    idempotent: bool,
    max_attempts: int,
    retry_delay: timedelta,
    max_retry_delay: timedelta,
    attempt_timeout: timedelta,
    timeout: timedelta,
    latest_start: str | None,
    priority: int,
    concurrency_key: str | None,
    labels: dict[str, strict.Value],
    waiting: bool,
    show_result: bool,
    lines: IO[bytes] | None,
    key: str | None,
    as_json: bool,
) -> None:
    """Submit a task for HANDLER, such as text.normalize.

    The task goes to the queue of the credentials.
    """
    content = given(payload, payload_file, "payload")
    members: dict[str, strict.Value] = {
        "handler_version": handler_version,
        "payload_version": payload_version,
        "recovery_safety": (RecoverySafety.IDEMPOTENT if idempotent else RecoverySafety.RECONCILE_ONLY).value,
        "task_timeout_ms": milliseconds(timeout),
        "retry": {
            "max_attempts": max_attempts,
            "initial_delay_ms": milliseconds(retry_delay),
            "max_delay_ms": milliseconds(max_retry_delay),
            "attempt_timeout_ms": milliseconds(attempt_timeout),
        },
        "priority": priority,
    }
    optional = {"handler": handler, "latest_start_at": latest_start, "concurrency_key": concurrency_key}
    members |= {name: value for name, value in optional.items() if value is not None}
    if labels:
        members["labels"] = labels
    if lines is not None:
        if content is not None or key is not None or waiting:
            raise click.UsageError(
                "with --from, each line has its own payload and operation_key; --wait is not possible"
            )
        run(lambda client: submit_lines(client, lines, members, as_json=as_json))
        return
    if handler is None:
        raise click.UsageError("Missing argument 'HANDLER'.")
    if content is None:
        raise click.UsageError("give either --payload or --payload-file")
    out = Printer(as_json, TASK_FIRST, {"result"} if show_result else set())
    name = operation_key(key)

    async def work(client: OrbitClient) -> None:
        wanted = task_of({"queue_id": client.credentials.queue_id, **members, "payload": content})
        warn_of_single_attempt([wanted])
        task = (await client.submit_task(name, wanted)).task
        if not waiting:
            out(task)
            return
        say(f"submitted {task.task_id}; waiting until it is over")
        task = await client.task(task.task_id).wait()
        out(task)
        check(task)

    run(work, key=name)

"""`orbit schedule`: tasks that Orbit submits again and again."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from datetime import timedelta
from typing import Any, Final, Literal

import click
from msgspec import UNSET, structs

from orbit.cli.many import merged, task_of, warn_of_single_attempt
from orbit.cli.pages import print_list
from orbit.cli.run import Failed, after_option, key_option, limit_option, operation_key, print_answer, run, say
from orbit.cli.submit import print_submitted, wait_option
from orbit.cli.task_options import task_members, task_options, warn_of_short_timeout, with_timeout
from orbit.cli.watch import TASK_FIRST, show_result_option
from orbit.protocol.http.patterns import in_words
from orbit.protocol.http.schedules import zone_warning
from orbit.protocol.json import strict
from orbit.sdk import CatchUp, DeclareSchedule, ErrorCode, HTTPError, InvalidRequest, OrbitClient, Overlap, Schedule
from orbit.sdk.submission import send_either
from orbit.terminal.durations import Duration, milliseconds
from orbit.terminal.examples import examples
from orbit.terminal.lines import members, printable, shown
from orbit.terminal.options import F, option_group
from orbit.terminal.printer import Printer, json_option

_FIRST: Final = ("name", "paused", "next_at", "last_error", "cron", "zone", "every_ms", "handler", "next_times")
_TIMING: Final = tuple(name for name in DeclareSchedule.__struct_fields__ if name != "task")
_MEMBER: Final = re.compile(r"(?:^|`\$\.)(?:task\.)?(\w+)[:`\[]")
"""The member that an error is about: Orbit puts it first, and msgspec last."""
_name = click.argument("name")


def _timing_options() -> Callable[[F], F]:
    every, limit = Duration(timedelta(seconds=1), timedelta(days=366)), click.IntRange(1, 1_000)
    catch_up, overlap = (click.Choice(list(enum), case_sensitive=False) for enum in (CatchUp, Overlap))
    return option_group(
        click.option("--cron", metavar="EXPR", help="Minute, hour, day, month and weekday, in quotes: '30 2 * * *'."),
        click.option("--zone", help="The time zone of --cron, such as Europe/Berlin; initially UTC."),
        click.option("--every", "every_ms", type=every, help="A fixed interval, such as 5m."),
        click.option("--catch-up", type=catch_up, help="Which missed occurrences to run; initially latest."),
        click.option("--catch-up-limit", type=limit, help="The most that --catch-up all runs; initially 100."),
        click.option("--overlap", type=overlap, help="What to do while the previous task is open; initially skip."),
    )


@click.group()
def schedule() -> None:
    """Submit tasks at cron times or at fixed intervals.

    Schedules belong to the application and queue of the credentials. Needs the permission schedules:manage.
    """


@schedule.command(
    epilog=examples(
        "orbit schedule create nightly report.build --cron '30 2 * * *' --zone Europe/Berlin",
        """orbit schedule create stock stock.sync --every 5m --payload '{"shop": 7}'""",
    )
)
@_name
@click.argument("handler", metavar="TASK_TYPE")
@_timing_options()
@task_options()
@json_option
def create(name: str, *, as_json: bool, **options: Any) -> None:
    """Create a schedule that submits tasks of TASK_TYPE.

    Give --cron or --every. The payload is {} by default. Repeating the same command changes nothing.
    """
    timing, task = _given(options)
    if "cron" not in timing:
        raise click.UsageError("give either --cron or --every")

    async def work(client: OrbitClient) -> None:
        whole = {"queue_id": client.credentials.queue_id, "payload": {}, **task}
        _print(await _declare(client, name, timing, whole, "create"), as_json=as_json)

    run(work)


@schedule.command(epilog=examples("orbit schedule update nightly --cron '0 4 * * MON-FRI' --max-attempts 3"))
@_name
@_timing_options()
@click.option("--handler", metavar="TASK_TYPE", help="The type of the tasks.")
@task_options(defaults=False)
@click.option("--no-labels", is_flag=True, help="Remove the labels that the schedule had.")
@click.option("--no-concurrency-key", is_flag=True, help="Remove the concurrency key.")
@json_option
def update(name: str, *, no_labels: bool, no_concurrency_key: bool, as_json: bool, **options: Any) -> None:
    """Change the given options of a schedule, and keep the others.

    Tasks that exist do not change.
    """
    timing, task = _given(options)
    if not (timing or task or no_labels or no_concurrency_key):
        raise click.UsageError("give an option to change, such as --cron")

    async def work(client: OrbitClient) -> None:
        old = await client.get_schedule(name)
        warn_of_short_timeout(task, old.task.task_timeout_ms)
        kept = structs.asdict(old.task) | {
            "retry": structs.asdict(old.task.retry),
            "recovery_safety": old.task.recovery_safety.value,
            "labels": UNSET if no_labels else old.task.labels,
            "concurrency_key": UNSET if no_concurrency_key else old.task.concurrency_key,
        }
        whole = merged({member: value for member, value in kept.items() if value is not UNSET}, task)
        times = {member: getattr(old, member) for member in _TIMING} | timing
        _print(await _declare(client, name, times, whole, "update"), as_json=as_json)

    run(work)


@schedule.command("list")
@limit_option
@after_option
@json_option
def list_schedules(*, limit: int, after: str | None, as_json: bool) -> None:
    """List the schedules by name."""
    print_list(
        Printer(as_json, _FIRST),
        lambda client, place, count: client.list_schedules(after=place, limit=count),
        lambda page: page.schedules,
        after=after,
        limit=limit,
        nothing="there are no schedules",
    )


@schedule.command()
@_name
@click.option("--show-payload", is_flag=True, help="Also print the payload.")
@json_option
def show(name: str, *, show_payload: bool, as_json: bool) -> None:
    """Show a schedule with its next five times, in UTC."""

    async def work(client: OrbitClient) -> None:
        _print(await client.get_schedule(name), as_json=as_json, payload=show_payload)

    run(work)


@schedule.command()
@_name
@json_option
def pause(name: str, *, as_json: bool) -> None:
    """Submit no more tasks until the schedule is resumed."""
    print_answer(Printer(as_json, _FIRST), lambda client: client.pause_schedule(name))


@schedule.command()
@_name
@json_option
def resume(name: str, *, as_json: bool) -> None:
    """Submit tasks again, but none for the time of the pause."""
    print_answer(Printer(as_json, _FIRST), lambda client: client.resume_schedule(name))


@schedule.command("run", epilog=examples("orbit schedule run nightly --wait --show-result"))
@_name
@wait_option
@show_result_option
@key_option
@json_option
def run_now(name: str, *, waiting: bool, show_result: bool, key: str | None, as_json: bool) -> None:
    """Submit an extra task now.

    This also works while the schedule is paused or its previous task is open. The planned times stay.
    """
    out = Printer(as_json, TASK_FIRST, {"result"} if show_result else set())
    chosen = operation_key(key)

    async def work(client: OrbitClient) -> None:
        await print_submitted(client, (await client.run_schedule(chosen, name)).task, out, waiting=waiting)

    run(work, key=chosen)


@schedule.command()
@_name
@json_option
def delete(name: str, *, as_json: bool) -> None:
    """Delete a schedule, but not its tasks."""

    async def work(client: OrbitClient) -> None:
        answer = await client.delete_schedule(name)
        if not answer.deleted:  # after a typing mistake, the schedule that was meant goes on
            raise Failed(f"there is no schedule {name}")
        Printer(as_json)(answer)

    run(work)


def _given(options: Mapping[str, Any]) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the given members of the schedule and of its task. --cron and --every each unset the other."""
    timing = {name: options[name] for name in _TIMING if options[name] is not None}
    for name in ("cron", "zone"):
        if not timing.get(name, "").isascii():
            raise click.UsageError(f"--{name}: must be ASCII")
        if name in timing and "every_ms" in timing:
            raise click.UsageError(f"give --{name} or --every, not both")
    if "every_ms" in timing:
        timing |= {"every_ms": milliseconds(timing["every_ms"]), "cron": UNSET, "zone": UNSET}
    elif "cron" in timing:
        timing["every_ms"] = UNSET
    return timing, task_members({name: value for name, value in options.items() if name not in _TIMING})


async def _declare(
    client: OrbitClient,
    name: str,
    timing: Mapping[str, Any],
    task: Mapping[str, strict.Value],
    only: Literal["create", "update"],
) -> Schedule:
    try:
        wanted, earlier = with_timeout(task_of(task), task)
        warn_of_single_attempt([wanted])
        declared = await send_either(
            lambda template: client.declare_schedule(name, DeclareSchedule(task=template, **timing), only=only),
            wanted,
            earlier,
        )
    except InvalidRequest as error:
        reason = str(error)
    except HTTPError as error:
        if error.code == ErrorCode.STATE_CONFLICT and only == "create":
            raise Failed(f"{name} exists with other options; to change it, run: orbit schedule update {name}") from None
        if error.code != ErrorCode.INVALID_ARGUMENT or error.message is None:
            raise
        reason = printable(in_words(error.message))
    else:
        if warning := zone_warning(declared.zone):
            say(f"warning: {warning}")
        return declared
    context = click.get_current_context()
    for parameter in context.command.params:
        if parameter.name in _MEMBER.findall(reason):
            reason = reason.rpartition(f"{parameter.name}: ")[2].partition(" - at ")[0]
            raise InvalidRequest(f"{parameter.get_error_hint(context)}: {reason}")
    raise InvalidRequest(reason)


def _print(record: Schedule, *, as_json: bool, payload: bool = False) -> None:
    """Print the members of the template beside the others, as for a task."""
    flat = members(record)
    flat |= members(flat.pop("task"))
    Printer(as_json).members(shown(flat, first=_FIRST, documents={"payload"} if payload else ()))

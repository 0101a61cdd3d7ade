"""`orbit queue`: show and control queues."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

import click
from msgspec import UNSET

from orbit.cli.run import Failed, once, print_answer, run, say
from orbit.protocol.errors import ErrorCode
from orbit.sdk import HTTPError, OrbitClient, OrbitError, QueueLimits
from orbit.terminal.examples import examples
from orbit.terminal.ids import IdArgument
from orbit.terminal.lines import printable
from orbit.terminal.printer import Printer, json_option

_FIRST: Final = ("queue_id", "namespace", "environment", "name", "paused")
_queue_id = click.argument("queue_id", type=IdArgument(), required=False)
_queue_name = click.option(
    "--queue-name",
    "-Q",
    multiple=True,
    callback=once,
    help="Only this one of Celery's queues, or the tasks with this queue_name.",
)


@click.group()
def queue() -> None:
    """Show, pause, resume and limit queues.

    Without QUEUE_ID, a command uses the queue of the credentials.
    """


@queue.command("list")
@json_option
def list_queues(*, as_json: bool) -> None:
    """List the queues that the credentials give access to."""
    out = Printer(as_json, _FIRST)

    async def work(client: OrbitClient) -> None:
        with out.table():
            for record in (await client.list_queues()).queues:
                out(record)

    run(work)


@queue.command()
@_queue_id
@json_option
def show(queue_id: str | None, *, as_json: bool) -> None:
    """Show a queue and its limits."""
    out = Printer(as_json, _FIRST)

    async def work(client: OrbitClient) -> None:
        wanted = queue_id or client.credentials.queue_id
        for record in (await client.list_queues()).queues:
            if record.queue_id == wanted:
                out(record)
                return
        raise Failed("the credentials do not give access to this queue")

    run(work)


@queue.command(epilog=examples("orbit queue pause", "orbit queue pause -Q mail"))
@_queue_id
@_queue_name
@json_option
def pause(queue_id: str | None, *, queue_name: str | None, as_json: bool) -> None:
    """Give workers no more tasks from a queue.

    Tasks that workers already have continue, and a waiting task still fails at its deadline. Needs the permission
    queues:manage.
    """
    out = Printer(as_json, _FIRST)

    async def work(client: OrbitClient) -> None:
        try:
            out(await client.pause_queue(queue_id or client.credentials.queue_id, queue_name=queue_name))
        except HTTPError as error:
            is_own = queue_id in {None, client.credentials.queue_id}
            if queue_name is not None and is_own and error.code == ErrorCode.NOT_FOUND:
                await _explain_unknown_name(client, queue_name)
            raise
        if queue_name is not None:
            await _warn_of_undescribed_workers(client)

    run(work)


async def _explain_unknown_name(client: OrbitClient, queue_name: str) -> None:
    """Raise Failed with the known names, if the credential can list them. Safe to cancel."""
    with suppress(HTTPError):
        known = ", ".join((await client.list_workers()).queue_names)
        hint = f"the known ones are: {known}" if known else "start a worker first"
        raise Failed(printable(f"no worker has described a queue with the name {queue_name!r}; {hint}")) from None


async def _warn_of_undescribed_workers(client: OrbitClient) -> None:
    with suppress(OrbitError):  # the pause holds, also for a credential that cannot list workers
        if count := sum(not worker.name for worker in (await client.list_workers()).workers):
            say(f"workers that ignore this pause, because they have not described their queues: {count}")


@queue.command()
@_queue_id
@_queue_name
@json_option
def resume(queue_id: str | None, *, queue_name: str | None, as_json: bool) -> None:
    """Give workers tasks from a queue again.

    What was paused with -Q is only resumed with -Q. Needs the permission queues:manage.
    """
    print_answer(
        Printer(as_json, _FIRST),
        lambda client: client.resume_queue(queue_id or client.credentials.queue_id, queue_name=queue_name),
    )


@queue.command(
    epilog=examples(
        "orbit queue limits --concurrency-limit 10",
        "orbit queue limits --start-limit 100 --start-window-ms 1000",
        "orbit queue limits --none",
    )
)
@_queue_id
@click.option("--concurrency-limit", type=click.IntRange(min=1), default=None, help="Maximum of unfinished attempts.")
@click.option("--start-limit", type=click.IntRange(min=1), default=None, help="Maximum of starts in a window.")
@click.option("--start-window-ms", type=click.IntRange(min=100), default=None, help="Length of a window.")
@click.option("--none", "no_limits", is_flag=True, help="Remove all limits.")
@json_option
def limits(
    queue_id: str | None,
    *,
    concurrency_limit: int | None,
    start_limit: int | None,
    start_window_ms: int | None,
    no_limits: bool,
    as_json: bool,
) -> None:
    """Replace all limits of a queue.

    A limit that is not given is removed. Needs the permission queues:manage.
    """
    given = [limit for limit in (concurrency_limit, start_limit, start_window_ms) if limit is not None]
    if no_limits == bool(given):
        raise click.UsageError("give one or more limits, or --none")
    if (start_limit is None) != (start_window_ms is None):
        raise click.UsageError("--start-limit and --start-window-ms must be given together")
    wanted = QueueLimits(
        concurrency_limit=UNSET if concurrency_limit is None else concurrency_limit,
        start_limit=UNSET if start_limit is None else start_limit,
        start_window_ms=UNSET if start_window_ms is None else start_window_ms,
    )
    print_answer(
        Printer(as_json, _FIRST),
        lambda client: client.set_queue_limits(queue_id or client.credentials.queue_id, wanted),
    )

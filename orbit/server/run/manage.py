"""`orbit-admin credentials`, `application`, `namespace` and `queue`."""

from __future__ import annotations

from datetime import timedelta
from typing import TYPE_CHECKING, Any, Final, TypeVar

import click

from orbit.mysql.pool import LanePool
from orbit.protocol.errors import InvalidValue
from orbit.protocol.http.removal import describe_holder
from orbit.protocol.json.values import Secret, parse_name
from orbit.protocol.limits import Limits
from orbit.runtime.output import write_lines
from orbit.runtime.process.loop import run
from orbit.server.records.migrate import check_schema
from orbit.server.run.bootstrap import administer, bootstrap, file_of
from orbit.server.run.command import (
    SCOPE_EXAMPLE,
    credential_options,
    database,
    errors_end_the_command,
    hand_over,
    output_option,
)
from orbit.server.run.startup import check_server_of
from orbit.server.services import credentials as credential_service
from orbit.server.services import names, retention
from orbit.terminal.durations import Duration
from orbit.terminal.examples import examples
from orbit.terminal.ids import IdArgument
from orbit.terminal.printer import Printer, json_option

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence
    from pathlib import Path

    from msgspec import Struct

    from orbit.mysql.dsn import DSN
    from orbit.mysql.transaction import Transaction

T = TypeVar("T")


def _checked_name(_: click.Context, __: click.Parameter, value: str) -> str:
    try:
        return parse_name(value, "name")
    except InvalidValue as error:
        raise click.BadParameter(error.reason) from None


_credential_id: Final = click.argument("credential_id", type=IdArgument())


@click.group()
def credentials() -> None:
    """List, create, rotate and revoke credentials."""


@credentials.command("list")
@click.option("--all", "everything", is_flag=True, help="List revoked ones too.")
@json_option
def list_credentials(*, everything: bool, as_json: bool) -> None:
    """List the credentials, the oldest first.

    Their tokens are not shown, because Orbit does not know them. valid_until is the time at which a rotated
    credential ends, and revoked_at the time at which one has ended.
    """

    _print_list(lambda tx: credential_service.list_credentials(tx, revoked=everything), as_json=as_json)


@credentials.command(
    epilog=examples(
        f"orbit-admin credentials create {SCOPE_EXAMPLE} --permission tasks:read --output reader.json",
    )
)
@credential_options
def create(*, output: Path, **given: Any) -> None:
    """Create a credential for an existing queue.

    Like `orbit-admin bootstrap`, but a misspelled name is an error, and does not create anything.
    """
    dsn = database()
    hand_over(output, lambda: bootstrap(durable(dsn), create_names=False, **given))


@credentials.command(
    epilog=examples("orbit-admin credentials rotate CREDENTIAL_ID --keep-old-for 1h --output new.json")
)
@_credential_id
@click.option(
    "--keep-old-for",
    type=Duration(timedelta(0), timedelta(days=365)),
    default=None,
    help="Revoke the old credential after this time, such as 1h or 7d. By default, it stays valid.",
)
@output_option
def rotate(credential_id: str, *, keep_old_for: timedelta | None, output: Path) -> None:
    """Replace a credential by a new one with the same access.

    Both are valid now. Give the new file to all programs that use the old one. Then revoke the old
    one, unless you have used --keep-old-for.
    """
    dsn = database()
    token = Secret.new()

    async def work(tx: Transaction) -> credential_service.Credential:
        return await credential_service.rotate(tx, credential_id, token, keep=keep_old_for)

    hand_over(output, lambda: file_of(run(administer(durable(dsn), work)), token))


@credentials.command()
@_credential_id
def revoke(credential_id: str) -> None:
    """Revoke a credential now.

    HTTP requests with it are refused at once, and its WebSockets end within 10 s. A worker can then no longer report
    its running tasks, so stop it first, or use `rotate`. Safe to repeat.
    """
    with errors_end_the_command():
        # Without a check of the server, because nothing may delay the end of a stolen token.
        _administer(lambda tx: credential_service.revoke(tx, credential_id))
        write_lines(f"revoked={credential_id}")


@click.group()
def application() -> None:
    """List and create applications."""


@application.command("list")
@json_option
def list_applications(*, as_json: bool) -> None:
    """List all applications by name."""
    _print_list(names.list_applications, as_json=as_json)


@application.command("create")
@click.argument("name", callback=_checked_name)
def create_application(name: str) -> None:
    """Create an application. If it exists, nothing changes, and its id is printed."""
    _print_found("application_id", lambda tx: names.application(tx, name, create=True))


@click.group()
def namespace() -> None:
    """List and create namespaces."""


@namespace.command("list")
@json_option
def list_namespaces(*, as_json: bool) -> None:
    """List all namespaces by name."""
    _print_list(names.list_namespaces, as_json=as_json)


@namespace.command("create")
@click.argument("name", callback=_checked_name)
def create_namespace(name: str) -> None:
    """Create a namespace. If it exists, nothing changes, and its id is printed."""
    _print_found("namespace_id", lambda tx: names.namespace(tx, name, create=True))


@click.group()
def queue() -> None:
    """List and create queues."""


@queue.command("list")
@json_option
def list_queues(*, as_json: bool) -> None:
    """List all queues by namespace, environment and name."""
    _print_list(names.list_queues, as_json=as_json)


@queue.command("create", epilog=examples("orbit-admin queue create orders --namespace default --environment test"))
@click.option("--namespace", required=True, callback=_checked_name, help="An existing namespace.")
@click.option("--environment", required=True, callback=_checked_name, help="Such as development or production.")
@click.argument("name", callback=_checked_name)
def create_queue(name: str, *, namespace: str, environment: str) -> None:
    """Create a queue. If it exists, nothing changes, and its id is printed."""

    async def work(tx: Transaction) -> names.Found:
        found = await names.namespace(tx, namespace, create=False)
        return await names.queue(tx, found.id, environment, name, create=True)

    _print_found("queue_id", work)


@queue.command(
    "retention",
    epilog=examples("orbit-admin queue retention QUEUE_ID --days 90", "orbit-admin queue retention QUEUE_ID --forever"),
)
@click.argument("queue_id", type=IdArgument())
@click.option("--days", type=click.IntRange(1, 36_500), default=None, help="Keep finished tasks for so many days.")
@click.option("--forever", is_flag=True, help="Keep them forever, as at first.")
def set_retention(queue_id: str, *, days: int | None, forever: bool) -> None:
    """Set how long a queue keeps its finished tasks.

    After this time, the nodes remove a task with its attempts and events, if all its events were acknowledged. It can
    then no longer be shown or retried, but its operation key stays taken. A task and its retries go together. A task
    in NEEDS_REVIEW stays until it is resolved or retried. `orbit-admin prune --dry-run` shows how many would be
    removed now.
    """
    if (days is None) is not forever:
        raise click.UsageError("give either --days or --forever")
    with errors_end_the_command():
        _change(lambda tx: names.set_retention(tx, queue_id, days))
        write_lines(f"queue_id={queue_id} retention_days={'forever' if days is None else days}")


@click.command()
@click.option("--dry-run", is_flag=True, help="Only print how many tasks would be removed from each queue.")
def prune(*, dry_run: bool) -> None:
    """Remove old tasks now. The nodes do the same about once an hour.

    Only queues with `orbit-admin queue retention` lose tasks. You can interrupt this and repeat it.
    """
    with errors_end_the_command():
        dsn = database()
        write_lines(*run(_prune(dsn if dry_run else durable(dsn), dry_run=dry_run)))


async def _prune(dsn: DSN, *, dry_run: bool) -> list[str]:
    async with LanePool(dsn, 1, name="orbit-admin") as pool:
        await check_schema(pool)
        found = retention.Retention(pool, Limits().transaction_s)
        for subscription_id in await found.holders():
            click.echo(describe_holder(subscription_id), err=True)
        if dry_run:
            return [f"queue_id={queue_id} removable={number}" for queue_id, number in (await found.count()).items()]
        await found.run_once()
        return [f"removed={found.removed['tasks']}"]


def durable(dsn: DSN) -> DSN:
    """Return the DSN if its server keeps what it confirms. Raises the errors of `check_server`."""
    run(check_server_of(dsn))
    return dsn


def _change(work: Callable[[Transaction], Awaitable[T]]) -> T:
    return run(administer(durable(database()), work))


def _administer(work: Callable[[Transaction], Awaitable[T]]) -> T:
    return run(administer(database(), work))


def _print_list(work: Callable[[Transaction], Awaitable[Sequence[Struct]]], *, as_json: bool) -> None:
    out = Printer(as_json)
    with errors_end_the_command(), out.table():
        for record in _administer(work):
            out(record)


def _print_found(name: str, work: Callable[[Transaction], Awaitable[names.Found]]) -> None:
    with errors_end_the_command():
        found = _change(work)
        write_lines(f"{name}={found.id} created={'true' if found.created else 'false'}")

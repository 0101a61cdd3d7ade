"""`receiver init`: create the receiver's tables."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

import click

from orbit.mysql.errors import NotCommitted
from orbit.runtime.logs import configured_level
from orbit.runtime.output import write_lines
from orbit.runtime.variables import VARIABLES
from orbit.sdk import HTTPError
from receiver.core.command.run import (
    connect_orbit_and_database,
    exit_on_error,
    print_stderr,
    read_settings,
    run_or_exit,
)
from receiver.core.config.tls import warn_of_weak_tls
from receiver.core.explanations import explain_error
from receiver.core.handler.call import HANDLER_VARIABLE
from receiver.core.records.migrate import migrate
from receiver.core.restore.gap import end_empty, read_reports
from receiver.core.settings import DEFAULT_NAME, load_dsn, load_settings
from receiver.core.setup.install import AlreadyInstalled, init
from receiver.core.setup.node import check_node
from receiver.core.setup.subscribe import find_first_closed, list_other_receivers, subscribe, window_advice

if TYPE_CHECKING:
    from orbit.mysql.dsn import DSN
    from orbit.sdk import Subscription
    from receiver.core.settings import Settings


def init_command(*, subscribing: bool, embedded: bool = False, switch: bool = False, separate: bool = False) -> None:
    """Create the tables, and the subscription or an embedded Orbit."""
    if sum((subscribing, embedded, separate)) > 1:
        raise click.UsageError("give only one of --subscribe, --embedded and --separate")
    if switch and not embedded:
        raise click.UsageError("--switch needs --embedded")
    if embedded:
        _init_embedded(switch=switch)
    elif separate:
        from receiver.embedded import install

        with exit_on_error():
            install.forget_embedded(VARIABLES)
        write_lines("embedded=false")
        _advise("next: set ORBIT_URL and ORBIT_CREDENTIALS_FILE, and start the workers")
    elif subscribing:
        settings = read_settings(load_settings)
        run_or_exit(_create_tables(settings.dsn, exist_ok=True))
        _subscribe(settings)
    else:
        run_or_exit(_create_tables(read_settings(load_dsn)))
        _advise("if you only use `first_time`, nothing more is needed")
        _advise(
            "next: run `receiver work` for an App; otherwise `receiver init --subscribe`, and then `receiver consume`"
        )


def _advise(text: str) -> None:
    """Suggest a next step. A script that takes the next steps itself turns this off with --log-level warning."""
    if configured_level() in {"DEBUG", "INFO"}:
        print_stderr(text)


def _init_embedded(*, switch: bool) -> None:
    from receiver.embedded import install

    read_settings(install.refuse_separate_url)
    dsn = read_settings(load_dsn)
    warn_of_weak_tls(dsn)
    run_or_exit(_create_or_migrate(dsn))
    with exit_on_error():
        install.install(VARIABLES, switch=switch)
    write_lines("embedded=true")
    _advise("next, run: receiver work")


async def _create_or_migrate(dsn: DSN) -> None:
    try:
        await init(dsn)
    except AlreadyInstalled:
        await migrate(dsn)


async def _create_tables(dsn: DSN, *, exist_ok: bool = False) -> None:
    warn_of_weak_tls(dsn)
    try:
        foreign_keys = await init(dsn)
    except AlreadyInstalled:
        if not exist_ok:
            raise
        print_stderr("the tables already exist and were not changed; after an upgrade, run: receiver migrate")
    else:
        # The number should be 0, because the receiver's tables are designed to have no foreign keys.
        write_lines(f"receiver_schema_initialized=true foreign_keys={foreign_keys}")


def _subscribe(settings: Settings) -> None:
    subscription = run_or_exit(_subscribe_with_database(settings))
    write_lines(f"subscription_id={subscription.subscription_id}")
    if not subscription.enabled:
        print_stderr(f"the subscription is paused; to resume it, run: orbit sub resume {subscription.subscription_id}")
    if advice := window_advice(subscription):
        print_stderr(advice)
    if not _is_handler_set():
        _advise(
            "to update your own tables, set RECEIVER_HANDLER before you start the receiver: results that are stored"
            " without it only reach it with `receiver replay --unhandled`"
        )
    if other_receivers := run_or_exit(list_other_receivers(settings)):
        print_stderr(
            f"note: {settings.consumer_name} is a receiver beside {', '.join(other_receivers)}, and each one gets every"
            " result; if you meant one of these, correct RECEIVER_NAME; to rename one, see `receiver bind --help`"
        )
    name_prefix = "" if settings.consumer_name == DEFAULT_NAME else f"RECEIVER_NAME={settings.consumer_name} "
    if not run_or_exit(_say_what_was_missed(settings, subscription)):
        _advise(f"next, run: {name_prefix}receiver consume")


async def _subscribe_with_database(settings: Settings) -> Subscription:
    async with connect_orbit_and_database(settings, "receiver-init") as (client, lane):
        await check_node(client)
        return await subscribe(settings, lane)


async def _say_what_was_missed(settings: Settings, subscription: Subscription) -> bool:
    """Return whether the subscription has missed results, about which the operator should decide first."""
    if closed := await find_first_closed(settings, subscription):
        print_stderr(
            f"this is a new subscription, because the closed one, {closed.subscription_id}, has another database."
            " Results from before now are neither delivered nor checked after a restore. To fetch those of this"
            " application, with the permission tasks:read, run:"
            f" receiver replay --earlier --since {closed.created_at}"
        )
    try:
        async with connect_orbit_and_database(settings, "receiver-init") as (client, lane):
            subscription_id, has_handler = subscription.subscription_id, _is_handler_set()
            reports = await read_reports(client, lane, settings.scope, subscription_id, has_handler=has_handler)
            reports = await end_empty(client, subscription_id, reports)
    except (HTTPError, NotCommitted) as error:
        # Subscribing needs neither events:read nor SELECT.
        if subscription.binding:
            print_stderr(f"it is not known whether results were missed: {explain_error(error)}; see: receiver status")
        return False
    for report in reports:
        print_stderr(f"warning: {report.title}. Decide before you start the receiver. {report.advice} {report.command}")
    return bool(reports)


def _is_handler_set() -> bool:
    return bool(os.environ.get(HANDLER_VARIABLE, "").strip())

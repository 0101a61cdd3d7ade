"""`receiver init`: create the tables, and the subscription or an embedded Orbit."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

import click

from orbit.runtime.output import write_lines
from receiver.commands.run import errors_end_the_command, read_settings, run, say
from receiver.embedded import install
from receiver.records.migrate import migrate
from receiver.settings import DEFAULT_NAME, load_dsn, load_settings, warn_of_weak_tls
from receiver.setup.install import AlreadyInstalled, init
from receiver.setup.subscribe import list_other_receivers, subscribe, window_advice

if TYPE_CHECKING:
    from orbit.mysql.dsn import DSN
    from receiver.settings import Settings


def init_command(*, subscribing: bool, embedded: bool = False, switch: bool = False, separate: bool = False) -> None:
    """Create the tables, and the subscription or an embedded Orbit."""
    if sum((subscribing, embedded, separate)) > 1:
        raise click.UsageError("give only one of --subscribe, --embedded and --separate")
    if switch and not embedded:
        raise click.UsageError("--switch needs --embedded")
    if embedded:
        _embed(switch=switch)
    elif separate:
        with errors_end_the_command():
            install.forget_embedded(os.environ)
        write_lines("embedded=false")
        say("next: set ORBIT_URL and ORBIT_CREDENTIALS_FILE, and start the workers")
    elif subscribing:
        settings = read_settings(load_settings)
        run(_create_tables(settings.dsn, again=True))
        _subscribe(settings)
    else:
        run(_create_tables(read_settings(load_dsn)))
        say("if you only use `first_time`, nothing more is needed")
        say("next: run `receiver work` for an App; otherwise `receiver init --subscribe`, and then `receiver consume`")


def _embed(*, switch: bool) -> None:
    read_settings(install.refuse_separate_url)
    dsn = read_settings(load_dsn)
    warn_of_weak_tls(dsn)
    run(_create_or_migrate(dsn))
    with errors_end_the_command():
        install.install(os.environ, switch=switch)
    write_lines("embedded=true")
    say("next, run: receiver work")


async def _create_or_migrate(dsn: DSN) -> None:
    try:
        await init(dsn)
    except AlreadyInstalled:
        await migrate(dsn)


async def _create_tables(dsn: DSN, *, again: bool = False) -> None:
    """Create the tables and print the result. With `again`, tables that exist are no error."""
    warn_of_weak_tls(dsn)
    try:
        foreign_keys = await init(dsn)
    except AlreadyInstalled:
        if not again:
            raise
        say("the tables already exist and were not changed; after an upgrade, run: receiver migrate")
    else:
        write_lines(f"receiver_schema_initialized=true foreign_keys={foreign_keys}")


def _subscribe(settings: Settings) -> None:
    subscription = run(subscribe(settings))
    write_lines(f"subscription_id={subscription.subscription_id}")
    if not subscription.enabled:
        say(f"the subscription is paused; to resume it, run: orbit sub resume {subscription.subscription_id}")
    if advice := window_advice(subscription):
        say(advice)
    say("if results are to update your own tables, set RECEIVER_HANDLER first: it is not called for stored results")
    if others := run(list_other_receivers(settings)):
        say(
            f"note: {settings.consumer_name} is a receiver beside {', '.join(others)}, and each one gets every result;"
            " if you meant one of these, correct RECEIVER_NAME; to rename one, see `receiver bind --help`"
        )
    name = "" if settings.consumer_name == DEFAULT_NAME else f"RECEIVER_NAME={settings.consumer_name} "
    say(f"next, run: {name}receiver consume")

"""`receiver init`: create the tables, and the subscription."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit.runtime.output import write_lines
from receiver.commands.run import read_settings, run, say
from receiver.settings import DEFAULT_NAME, load, load_dsn, warn_of_exposure
from receiver.setup.install import AlreadyInstalled, init
from receiver.setup.subscribe import other_names, subscribe, window_advice

if TYPE_CHECKING:
    from orbit.mysql.dsn import DSN
    from receiver.settings import Settings


def init_command(*, subscribing: bool) -> None:
    """Create the tables, and the subscription if `subscribing`."""
    if subscribing:
        settings = read_settings(load)
        run(_create_tables(settings.dsn, again=True))
        _subscribe(settings)
    else:
        run(_create_tables(read_settings(load_dsn)))
        say("next: run `receiver work` for an App; otherwise `receiver init --subscribe`, and then `receiver consume`")


async def _create_tables(dsn: DSN, *, again: bool = False) -> None:
    """Create the tables and print the result. With `again`, tables that exist are no error."""
    warn_of_exposure(dsn)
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
    if others := run(other_names(settings)):
        say(
            f"note: {settings.consumer_name} is a receiver beside {', '.join(others)}, and each one gets every result;"
            " if you meant one of these, correct RECEIVER_NAME; to rename one, see `receiver bind --help`"
        )
    name = "" if settings.consumer_name == DEFAULT_NAME else f"RECEIVER_NAME={settings.consumer_name} "
    say(f"next, run: {name}receiver consume")

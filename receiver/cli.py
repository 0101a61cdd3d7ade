"""The command `receiver`, with `init`, `demo` and `consume`. Its other commands are in `commands/`.

Data goes to stdout, logs and errors to stderr.

Exit codes: 0 for success (consume: after a drain); 1 for a failure; 2 for a wrong command or setting, before anything
was changed; 130 if interrupted.
"""

from __future__ import annotations

import os
from functools import partial
from typing import TYPE_CHECKING, Final

import click

from orbit.runtime.garbage import collect_less_often
from orbit.runtime.logs import get_logger
from orbit.runtime.output import write_lines
from orbit.runtime.process import systemd
from orbit.runtime.shutdown import Shutdown, shutdown_signals
from orbit.terminal.completion import completion
from orbit.terminal.examples import examples
from receiver.commands.bind import bind
from receiver.commands.dismiss import dismiss
from receiver.commands.doctor import doctor
from receiver.commands.errors import log_end
from receiver.commands.migrate import migrate
from receiver.commands.outbox import outbox
from receiver.commands.prune import prune
from receiver.commands.quarantine import quarantine
from receiver.commands.rebuild_view import rebuild_view
from receiver.commands.replay import replay
from receiver.commands.reprocess import reprocess
from receiver.commands.run import FAILURE, INTERRUPTED, fail, log_level_option, read_settings, run, say
from receiver.commands.serving import page_of, serving_options
from receiver.commands.show import show
from receiver.commands.status import status
from receiver.commands.tail import tail
from receiver.commands.verify import verify
from receiver.commands.work import work as work_command
from receiver.consume.demo import demo
from receiver.consume.run import DRAIN_S, consume, locate
from receiver.django.config import from_django
from receiver.settings import DEFAULT_NAME, load, load_consume, load_dsn, warn_of_exposure
from receiver.setup.install import AlreadyInstalled, init
from receiver.setup.subscribe import other_names, subscribe, window_advice

if TYPE_CHECKING:
    from orbit.mysql.dsn import DSN
    from orbit.runtime.monitor import Address
    from receiver.consume.run import ServePage
    from receiver.settings import ConsumeSettings, Settings

STOP_S: Final = 5.0
"""How long the demo may take to stop after a signal."""

_STORING: Final = frozenset({"consume", "replay", "bind", "doctor"})
"""The commands that store results, or say how they will be stored."""

_log: Final = get_logger(__name__)


@click.group(context_settings={"help_option_names": ["-h", "--help"]})
@click.version_option(package_name="result-inbox")
@click.pass_context
def main(context: click.Context) -> None:
    """Write Orbit's task results into your own MySQL database, each exactly once.

    Set ORBIT_RECEIVER_DSN to mysql://user:password@host:port/database, or ORBIT_RECEIVER_DSN_FILE to a file with it.
    demo and consume also need ORBIT_URL and ORBIT_CREDENTIALS_FILE. Without ORBIT_SUBSCRIPTION_ID, the commands use
    the subscription that `receiver init --subscribe` has made for this name and queue.
    RECEIVER_NAME is the purpose of this receiver. It must be the same for all instances and after every restart.
    """
    if context.invoked_subcommand != "work":  # with --reload, its child must read Django's settings anew
        os.environ.update(read_settings(partial(from_django, stores=context.invoked_subcommand in _STORING)))


_READING: Final = (completion, doctor, show, status, tail, verify)
_CHANGING: Final = (bind, dismiss, migrate, outbox, prune, quarantine, rebuild_view, replay, reprocess, work_command)
for _command in (*_READING, *_CHANGING):
    main.add_command(_command)


@main.command("init", epilog=examples("receiver init --subscribe"))
@click.option(
    "--subscribe",
    "subscribing",
    is_flag=True,
    help="Also subscribe to the results of the queue, and print the subscription's id.",
)
@log_level_option
def init_command(*, subscribing: bool) -> None:
    """Create the receiver's tables.

    The database may already have your application's tables. The account needs the privilege CREATE.

    With --subscribe, it also creates the subscription that `receiver consume` needs. This needs ORBIT_URL and
    credentials with the permission events:manage. It is safe to repeat: the tables are not changed, and the same
    RECEIVER_NAME and queue always get the same subscription.
    """
    if subscribing:
        settings = read_settings(load)
        run(_create_tables(settings.dsn, again=True))
        _subscribe(settings)
    else:
        run(_create_tables(read_settings(load_dsn)))
        say("next: run `receiver work` for an App; otherwise `receiver init --subscribe`, and then `receiver consume`")


@main.command("demo")
@log_level_option
def demo_command() -> None:
    """Cancel a task and show how its result reaches the tables.

    Use a queue that nobody else uses.
    """
    run_demo(read_settings(load))


@main.command("consume", epilog=examples("receiver consume --http 127.0.0.1:9464"))
@serving_options
@log_level_option
def consume_command(http: Address | None, page: Address | None) -> None:
    """Consume a subscription until SIGTERM or SIGINT.

    After the signal, it finishes its running transactions, within 10 s. A second signal stops it at once.

    With an address that other machines can reach, --page needs a token in RECEIVER_PAGE_TOKEN. It is the password in
    the browser.
    """
    settings = read_settings(load_consume)
    run_consume(settings, http=http, page=page_of(page))


def run_demo(settings: Settings) -> None:
    """Run the demo. Print its two lines after everything in them was checked."""
    warn_of_exposure(settings.dsn)

    async def show_lines(shutdown: Shutdown) -> None:
        write_lines(*await demo(settings, shutdown.drain))

    async def work() -> bool:
        with shutdown_signals(STOP_S, _interrupted) as shutdown:
            return await shutdown.unless(show_lines(shutdown))

    if not run(work()):
        raise SystemExit(_interrupted())


def run_consume(settings: ConsumeSettings, *, http: Address | None = None, page: ServePage | None = None) -> None:
    """Consume until a signal arrives. After a second signal, the exit code is 1."""
    collect_less_often()
    warn_of_exposure(settings.dsn)

    async def find() -> None:
        nonlocal settings
        settings = await locate(settings)

    async def work() -> bool:
        with shutdown_signals(DRAIN_S, _late) as shutdown:
            try:
                if settings.subscription_id or await shutdown.unless(find()):
                    await consume(
                        settings, shutdown, http=http, page=page, while_ready=lambda _: systemd.watched(shutdown.drain)
                    )
            except Exception as error:
                log_end(error, settings.subscription_id)
                raise
            return shutdown.hard.is_set()

    if run(work()):
        fail("stopped by a second signal before the drain was complete", FAILURE)


def _late(signals: int) -> int:
    """Log that the process ends before its drain is complete, and return the exit code.

    Deliveries that are not acknowledged come again.
    """
    _log.warning("stopped before the drain was complete", signals=signals)
    return 0 if signals == 1 else FAILURE


def _interrupted(_signals: int = 1) -> int:
    say("error: interrupted; the demo's task, subscription and rows still exist")
    return INTERRUPTED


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


if __name__ == "__main__":
    main()

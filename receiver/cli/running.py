"""The options and help texts of the commands that set a receiver up and run it."""

from __future__ import annotations

import secrets
from base64 import urlsafe_b64encode
from typing import Final

import click

from orbit.protocol.worker.frames import CAPACITY_MAX
from orbit.runtime.advice import as_typed
from orbit.terminal.examples import examples
from orbit.terminal.options import DRAIN, AddressOption, processes_options, queues_option
from receiver.cli.lazy import LazyCommand
from receiver.cli.options import LOG_LEVEL, log_level_option, serving_options

_wait_option: Final = click.option(
    "--wait",
    is_flag=True,
    envvar="RECEIVER_WAIT",
    show_envvar=True,
    help="If MySQL or Orbit is unavailable at the start, wait for it instead of exiting.",
)
_page_buttons_option: Final = click.option(
    "--page-buttons",
    is_flag=True,
    envvar="RECEIVER_PAGE_BUTTONS",
    show_envvar=True,
    help="Let visitors of --page retry, cancel and resolve tasks.",
)

_NOT_NEEDED: Final = "leave it out, because it has no meaning without a broker"
_ADVICE_FOR_CELERY_OPTIONS: Final = {
    "-s --schedule --schedule-filename": "leave it out, because --beat keeps its state in the database",
    "-P --pool": "use --processes or --threads, or Celery's setting worker_pool",
    "-E --events --task-events": "there are no events; use --page, or the metrics of --http",
    "-X --exclude-queues": "name the other queues with --queues",
    "-I --include": "use Celery's setting imports",
    "--time-limit": "use Celery's setting task_time_limit",
    "--soft-time-limit": "use Celery's setting task_soft_time_limit",
    "--autoscale": "use --concurrency",
    "--purge --discard": "use `orbit task cancel --all`",
    "-D --detach --pidfile -f --logfile --uid --gid --umask": "leave that to a supervisor such as systemd",
    "-O --optimization --prefetch-multiplier --disable-prefetch": "leave it out, because no task is prefetched",
    "-S --statedb --without-gossip --without-mingle --without-heartbeat --heartbeat-interval": _NOT_NEEDED,
}
"""Options of `celery worker` that `receiver work` lacks, separated by spaces, and what to use instead."""


@click.command(
    cls=LazyCommand,
    work="receiver.cli.commands.init:init_command",
    epilog=examples("receiver init --embedded", "receiver init --subscribe"),
)
@click.option(
    "--subscribe",
    "subscribing",
    is_flag=True,
    help="Also subscribe to the results of the queue, and print the subscription's id.",
)
@click.option("--embedded", is_flag=True, help="Also create an Orbit in this database, which `receiver work` runs.")
@click.option("--switch", is_flag=True, help="With --embedded: move this database away from a separate Orbit.")
@click.option("--separate", is_flag=True, help="Stop using the embedded Orbit of this database. Its tables stay.")
@log_level_option
def init() -> None:
    """Create the receiver's tables.

    The database may already have your application's tables. The account needs the privilege CREATE. With
    --log-level warning, the command does not suggest the next steps.

    With --embedded, the commands need no ORBIT_URL and no credentials from then on. It is safe to repeat. The account
    needs all privileges on its database.

    With --subscribe, it also creates the subscription that `receiver consume` needs. This needs ORBIT_URL and
    credentials with the permission events:manage. It is safe to repeat: the tables are not changed, and the same
    RECEIVER_NAME and queue always get the same subscription. If that was closed, it is reopened, and the command says
    which results it has missed.
    """


@click.command(
    cls=LazyCommand,
    work="receiver.cli.commands.migrate:migrate",
    epilog=examples("receiver migrate --check", "receiver migrate"),
)
@click.option("--check", is_flag=True, help="Change nothing, and exit with 1 if there is something to do.")
@log_level_option
def migrate() -> None:
    """Bring the tables to the version of this receiver.

    Run this after an upgrade. Receivers can keep running, including those of the last release. It is safe to repeat,
    even after an interruption. The account needs the privileges CREATE and SELECT. It also upgrades an embedded Orbit,
    which needs ALTER and INDEX too.

    A missing index is added, which needs INDEX. Without that, the command fails and prints the statement.

    If a table was altered so that events no longer fit, the command fails and reports the difference.
    """


@click.command(cls=LazyCommand, work="receiver.cli.commands.demo:demo_command")
@log_level_option
def demo() -> None:
    """Cancel a task and show how its result reaches the tables.

    Use a queue that nobody else uses.
    """


@click.command(
    cls=LazyCommand,
    work="receiver.cli.commands.consume:consume_command",
    epilog=examples("RECEIVER_HANDLER=results:on_result receiver consume", "receiver consume --http 127.0.0.1:9464"),
)
@_wait_option
@serving_options
@_page_buttons_option
@log_level_option
def consume() -> None:
    """Store each result exactly once, and call your handler.

    Results go into the tables receiver_inbox and receiver_task_views. To update your own tables in the same
    transaction, set RECEIVER_HANDLER to your function, as MODULE:FUNCTION. Do that before the first start, because
    the handler is not called for results that are already stored.

    After SIGTERM or SIGINT, it finishes its running transactions, within 10 s. A second signal stops it at once.

    --page serves the dashboard, where you can find and read a failed result, and with --page-buttons retry it. It needs
    a password in RECEIVER_PAGE_TOKEN.
    """


def _apply_celery_loglevel(ctx: click.Context, _option: click.Parameter, level: str | None) -> None:
    """Handle Celery's option --loglevel: make it the default of --log-level, and set the level of Celery's tracer.

    The tracer logs each success with its return value. That is user data, so only Celery's own option turns it on.
    """
    if level is not None:
        import logging

        ctx.default_map = {"log_level": level}
        logging.getLogger("celery.app.trace").setLevel(level)


celery_loglevel_option: Final = click.option(
    "--loglevel",
    "-l",
    type=LOG_LEVEL,
    is_eager=True,
    expose_value=False,
    callback=_apply_celery_loglevel,
    help="Like --log-level, but from INFO on, Celery also logs each success with its return value.",
)


class WorkCommand(LazyCommand):
    """The class of `receiver work`. For an option that only `celery worker` has, it says what to use instead."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse the arguments. Raises UsageError."""
        try:
            return super().parse_args(ctx, args)
        except click.NoSuchOption as error:
            for names, advice in _ADVICE_FOR_CELERY_OPTIONS.items():
                if error.option_name in names.split():
                    raise click.UsageError(
                        f"{error.option_name} is an option of `celery worker`; {as_typed(advice)}", ctx
                    ) from None
            raise


@click.command(
    cls=WorkCommand,
    work="receiver.app.commands.work:work",
    epilog=examples("receiver work shop:app --processes", "python manage.py receiver work --reload"),
)
@click.argument("name", metavar="[MODULE:APP]", required=False)
@click.option("--app", "-A", "celery_app", help="The Celery app as `celery -A` names it, instead of MODULE:APP.")
@click.option("--hostname", "-n", help="The worker's name in Celery's requests and signals, such as mail@%h.")
@click.option(
    "--concurrency",
    "-c",
    type=click.IntRange(1, CAPACITY_MAX),
    help="How many tasks run at a time; by default the app's 4, or Celery's setting.",
)
@click.option(
    "--beat",
    "-B",
    is_flag=True,
    envvar="RECEIVER_BEAT",
    show_envvar=True,
    help="Also run Celery's scheduler. Any number of workers can have this; they elect one leader.",
)
@click.option("--scheduler", help="With --beat: the scheduler's class, instead of Celery's setting beat_scheduler.")
@queues_option
@processes_options
@click.option("--reload", is_flag=True, help="For development: restart when a Python file changes, and log tracebacks.")
@click.option(
    "--drain",
    type=DRAIN,
    help="How long started tasks may go on after a signal; by default 25s, and with Celery until they end.",
)
@_wait_option
@serving_options
@_page_buttons_option
@log_level_option
@celery_loglevel_option
def work() -> None:
    """Run your tasks, and store their results.

    MODULE:APP names your App or your Celery app; by default RECEIVER_HANDLER. In a Django project, leave it out: the
    tasks are those in each app's tasks.py, and Celery's. This subscribes to the results if the queue has no
    subscription, and declares the schedules.

    After SIGTERM or SIGINT, running tasks and transactions may finish. A second signal stops them at once.
    """


@click.command(
    cls=LazyCommand,
    work="receiver.dashboard.commands.dashboard:dashboard_command",
    epilog=examples("receiver dashboard", "receiver dashboard --page 0.0.0.0:9482 --page-buttons"),
)
# RECEIVER_PAGE is not read: if this command took the address of a receiver that is down, that could not start again.
@click.option(
    "--page",
    type=AddressOption(),
    default="127.0.0.1:9482",
    show_default=True,
    help="The address to listen on. No receiver must have the same.",
)
@_page_buttons_option
@log_level_option
def dashboard() -> None:
    """Serve the dashboard, also while no receiver runs.

    It has the settings of `receiver consume`, but takes no results, and does not import your handler. It starts and
    keeps running during an outage of MySQL or Orbit. A running receiver carries out the retries that you request.

    It needs a password in RECEIVER_PAGE_TOKEN. A load balancer can probe /livez without it.
    """


# This command reads no settings, because a project's settings may fail to load until they have a key.
@click.command()
def make_key() -> None:
    """Print a new key for RECEIVER_ENCRYPTION_KEYS.

    Keep it with your other secrets, and not in the database or its backups. Without it, nobody can read or run the
    tasks that it has encrypted.
    """
    click.echo(urlsafe_b64encode(secrets.token_bytes(32)).decode())

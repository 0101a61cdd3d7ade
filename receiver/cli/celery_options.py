"""The options of `celery worker` on the command line of `receiver work`."""

from __future__ import annotations

from typing import Final

import click

from orbit.runtime.advice import as_typed
from receiver.cli.lazy import LazyCommand
from receiver.cli.options import LOG_LEVEL

_NOT_NEEDED: Final = "leave it out, because it has no meaning without a broker"
_INSTEAD: Final = {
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


def _use_loglevel(ctx: click.Context, _option: click.Parameter, level: str | None) -> None:
    """Celery's line about a success has the return value, so only Celery's own option asks for it."""
    if level is not None:
        import logging

        ctx.default_map = {"log_level": level}
        logging.getLogger("celery.app.trace").setLevel(level)


loglevel_option: Final = click.option(
    "--loglevel",
    "-l",
    type=LOG_LEVEL,
    is_eager=True,
    expose_value=False,
    callback=_use_loglevel,
    help="Like --log-level, but from INFO on, Celery also logs each success with its return value.",
)


class WorkCommand(LazyCommand):
    """Says what to use instead of an option that only `celery worker` has."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse the arguments. Raises UsageError."""
        try:
            return super().parse_args(ctx, args)
        except click.NoSuchOption as error:
            for names, instead in _INSTEAD.items():
                if error.option_name in names.split():
                    raise click.UsageError(
                        f"{error.option_name} is an option of `celery worker`; {as_typed(instead)}", ctx
                    ) from None
            raise

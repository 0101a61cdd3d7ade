"""The options and the help text of `receiver reprocess`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import click

from orbit.terminal.examples import examples
from orbit.terminal.times import Since
from receiver.cli.lazy import LazyCommand
from receiver.cli.options import log_level_option, single_option

if TYPE_CHECKING:
    from datetime import datetime


class _TimeAsTyped(click.ParamType):  # type: ignore[type-arg]  # - click 8.1 takes no subscript
    """A time with its text, because an age such as 12h means another time when the command is repeated."""

    name = "time"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> tuple[str, datetime]:
        return value, Since().convert(value, param, ctx)


@click.command(
    cls=LazyCommand,
    work="receiver.cli.commands.reprocess:reprocess",
    epilog=examples(
        "receiver reprocess --run totals-2 --handler shop:fill --rebuild totals",
        "receiver reprocess --run fix --handler shop:fix --idempotent --since 2d",
    ),
)
@click.option("--run", "name", metavar="NAME", required=True, help="The name under which the position is stored.")
@click.option("--handler", "function", metavar="MODULE:FUNCTION", help="The function to call.")
@click.option(
    "--rebuild",
    "tables",
    metavar="TABLE",
    multiple=True,
    help="Delete all rows of this table, and fill it again. Can be repeated.",
)
@click.option(
    "--only-this-receiver",
    is_flag=True,
    help="With --rebuild: the other queues or names that have the same handler do not write these tables.",
)
@click.option("--idempotent", is_flag=True, help="The function does no harm to rows that are already right.")
@click.option(
    "--type", "types", metavar="NAME", multiple=True, help="With --idempotent: only this type of task. Can be repeated."
)
@single_option(
    "--since",
    type=_TimeAsTyped(),
    help="With --idempotent: only results stored from this time on (UTC without an offset), or this age: 12h.",
)
@single_option("--until", type=_TimeAsTyped(), help="With --idempotent: only results stored before this time or age.")
@click.option("--yes", is_flag=True, help="With --rebuild: delete the rows without asking.")
@click.option("--dry-run", is_flag=True, help="Check and count, but change nothing and do not call the function.")
@click.option("--abandon", is_flag=True, help="Give up an unfinished rebuild, whose tables then stay incomplete.")
@log_level_option
def reprocess() -> None:
    """Run a function over the stored events.

    Your handler has had these results before, so choose one of two ways that double nothing.

    --rebuild empties tables and fills them again, while the receivers pause. The function may only write these tables,
    and submit no task. It is refused if results were pruned. It asks before it deletes rows.

    --idempotent corrects rows in place, while the receivers keep running. The function must set values rather than add
    to them, and give a key to each task that it submits.

    The function takes effect once for each event and run. After an interruption or a failure, the same command resumes.

    This is for one RECEIVER_NAME, with its earlier names, and one queue. It has the settings of
    `receiver consume`, but does not ask Orbit.
    """

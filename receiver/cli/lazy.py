"""A command whose work is only imported when its arguments are known to be right."""

from __future__ import annotations

from typing import Any, Final

import click

from orbit.runtime.extras import load

_ARGUMENTS_KEY: Final = f"{__name__}.arguments"


class LazyCommand(click.Command):
    """Calls the function `work`, which is given as `module:attribute`, with the options other than --log-level.

    The decorated function only has the help text.
    """

    def __init__(self, *, work: str, **attributes: Any) -> None:
        super().__init__(**attributes)
        self.work = work

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse the arguments, and keep them for `invoke`."""
        ctx.meta[_ARGUMENTS_KEY] = list(args)
        return super().parse_args(ctx, args)

    def invoke(self, ctx: click.Context) -> Any:
        """Import the work, prepare the process, and run it. Raises MissingExtra."""
        work = load(self.work, "receiver")
        from receiver.commands.run import prepare_process

        module = work.__module__.rpartition(".")[2]
        prepare_process(module, work.__name__, ctx.params.get("log_level"))
        with self._parse_again(ctx) as fresh_context:
            fresh_context.obj = lambda: self._parse_again(ctx).params  # for `work`, which finds Django's settings later
            fresh_context.params.pop("log_level", None)
            return fresh_context.invoke(work, **fresh_context.params)

    def _parse_again(self, ctx: click.Context) -> click.Context:
        """Django's settings can have added the variable of an option since the first time, such as RECEIVER_HTTP."""
        return self.make_context(ctx.info_name, ctx.meta[_ARGUMENTS_KEY], ctx.parent)

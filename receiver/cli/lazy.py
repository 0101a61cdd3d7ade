"""A click command that imports its implementation only after its arguments have been accepted."""

from __future__ import annotations

from typing import Any, Final

import click

from orbit.runtime.extras import load

_ARGUMENTS_KEY: Final = f"{__name__}.arguments"


class LazyCommand(click.Command):
    """A command whose implementation is named by its argument `work`, as `module:function`.

    That function gets all options except --log-level as keyword arguments. The function under the click decorator is
    never called; it only supplies the help text.
    """

    def __init__(self, *, work: str, **attributes: Any) -> None:
        super().__init__(**attributes)
        self.work = work

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse the arguments, and keep them for `invoke`."""
        ctx.meta[_ARGUMENTS_KEY] = list(args)
        return super().parse_args(ctx, args)

    def invoke(self, ctx: click.Context) -> Any:
        """Import the implementation, prepare the process, and call it. Raises MissingExtra."""
        implementation = load(self.work, "receiver")
        from receiver.cli.commands.prepare import prepare_process

        group = ctx.parent.command if ctx.parent is not None and ctx.parent.parent is not None else None
        command, subcommand = (self.name, "") if group is None else (group.name, self.name)
        prepare_process(str(command), str(subcommand), ctx.params.get("log_level"))
        with self._parse_again(ctx) as fresh_context:
            # The command `receiver work` loads Django's settings later than the others, so it must parse a third time.
            fresh_context.obj = lambda: self._parse_again(ctx).params
            fresh_context.params.pop("log_level", None)
            return fresh_context.invoke(implementation, **fresh_context.params)

    def _parse_again(self, ctx: click.Context) -> click.Context:
        """Parse the same arguments into a new context.

        Loading Django's settings can add the environment variable of an option, such as RECEIVER_HTTP, after the first
        parse.
        """
        return self.make_context(ctx.info_name, ctx.meta[_ARGUMENTS_KEY], ctx.parent)

"""The option --app of `receiver` and `orbit`. As in Celery, it stands before the command's name."""

from __future__ import annotations

from typing import Any, Final

import click

app_option: Final = click.option(
    "--app",
    "-A",
    metavar="MODULE:APP",
    help="Your app. A Celery app can name the database in its setting receiver_database_url.",
)


def named_app() -> str | None:
    """Return the option's value in the running command."""
    context = click.get_current_context(silent=True)
    return None if context is None else context.find_root().params.get("app")


class AppGroup(click.Group):
    """A program with the option, which says where it belongs."""

    def invoke(self, ctx: click.Context) -> Any:
        """Run the command. Raises UsageError."""
        try:
            return super().invoke(ctx)
        except click.NoSuchOption as error:
            if error.option_name not in {"-A", "--app"} or error.ctx is None:
                raise
            right = error.ctx.command_path.replace(ctx.command_path, f"{ctx.command_path} -A MODULE:APP", 1)
            raise click.UsageError(f"{error.option_name} comes before the command: {right}", ctx) from None

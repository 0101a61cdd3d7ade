"""The entry point of `orbit`.

Its commands are only imported when they are run, so that clients do not need the server's libraries.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

import click
from click.shell_completion import CompletionItem

from orbit.runtime.extras import MissingExtra, load
from orbit.terminal.app import AppGroup, app_option


@dataclass(frozen=True, slots=True)
class LazyCommand:
    """A command's location, its text in the list of commands, and the extra that installs its libraries."""

    where: str
    help: str
    extra: str | None = None


class LazyGroup(AppGroup):
    """A group of commands that are given as `module:attribute`."""

    def __init__(self, *, lazy: Mapping[str, LazyCommand], **attributes: Any) -> None:
        super().__init__(**attributes)
        self._lazy = lazy

    def list_commands(self, ctx: click.Context) -> list[str]:
        """The names, in the order of the table."""
        return list(self._lazy)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Import a command. Raises UsageError if the libraries that it needs are not installed."""
        lazy = self._lazy.get(cmd_name)
        if lazy is None:
            return None
        try:
            command: click.Command = load(lazy.where, lazy.extra)
        except MissingExtra as error:
            if ctx.resilient_parsing:  # the shell only wants to complete a word
                return None
            raise click.UsageError(f"orbit {cmd_name} {error}", ctx) from None
        return command

    def shell_complete(self, ctx: click.Context, incomplete: str) -> list[CompletionItem]:
        """Complete the name of a command. This does not import the commands."""
        names = [
            CompletionItem(name, help=lazy.help) for name, lazy in self._lazy.items() if name.startswith(incomplete)
        ]
        return names + click.Command.shell_complete(self, ctx, incomplete)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the list of commands. This does not import them."""
        with formatter.section("Commands"):
            formatter.write_dl([(name, lazy.help) for name, lazy in self._lazy.items()])


@click.group(
    cls=LazyGroup,
    lazy={
        "task": LazyCommand("orbit.cli.task:task", "Submit, show, watch, list, cancel, resolve and retry tasks."),
        "schedule": LazyCommand("orbit.cli.schedule:schedule", "Submit tasks at cron times or at fixed intervals."),
        "queue": LazyCommand("orbit.cli.queue:queue", "Show, pause, resume and limit queues."),
        "sub": LazyCommand("orbit.cli.sub:sub", "Manage subscriptions and their deliveries."),
        "worker": LazyCommand("orbit.cli.worker:worker", "Run the tasks of a WorkerRunner until SIGTERM or SIGINT."),
        "serve": LazyCommand("orbit.server.run.cli:serve", "Run one Orbit node until SIGTERM or SIGINT.", "server"),
        "dev": LazyCommand(
            "orbit.sandbox.dev:dev", "Run a temporary Orbit with a sample worker until Ctrl-C.", "sandbox"
        ),
        "completion": LazyCommand(
            "orbit.terminal.completion:completion", "Print a script for the completion of commands with Tab."
        ),
    },
    context_settings={"help_option_names": ["-h", "--help"]},
)
@click.version_option(package_name="result-inbox")
@app_option
def main(app: str | None) -> None:
    """Use Orbit, or run it.

    task, schedule, queue, sub and worker connect to Orbit at ORBIT_URL with the credentials in
    ORBIT_CREDENTIALS_FILE. ORBIT_TOKEN and ORBIT_QUEUE_ID override the values in this file. For an embedded Orbit,
    task, schedule, queue and sub only need -A or ORBIT_RECEIVER_DSN, or run as `manage.py orbit`.

    Commands print tables in a terminal, and otherwise one line for each object. Programs should use --json. The exit
    code is 1 if Orbit refuses or does not answer, and 2 for a wrong command or setting.
    """

"""The entry point of `orbit`."""

from __future__ import annotations

import click

from orbit.cli.lazy import Lazy, LazyGroup


@click.group(
    cls=LazyGroup,
    lazy={
        "task": Lazy("orbit.cli.task:task", "Submit, show, watch, list, cancel, resolve and retry tasks."),
        "schedule": Lazy("orbit.cli.schedule:schedule", "Submit tasks at cron times or at fixed intervals."),
        "queue": Lazy("orbit.cli.queue:queue", "Show, pause, resume and limit queues."),
        "sub": Lazy("orbit.cli.sub:sub", "Manage subscriptions and their deliveries."),
        "worker": Lazy("orbit.cli.worker:worker", "Run the handlers of a WorkerRunner until SIGTERM or SIGINT."),
        "serve": Lazy("orbit.server.run.cli:serve", "Run one platform node until SIGTERM or SIGINT.", "server"),
        "dev": Lazy("orbit.sandbox.dev:dev", "Run a temporary Orbit with a sample worker until Ctrl-C.", "sandbox"),
        "completion": Lazy(
            "orbit.terminal.completion:completion", "Print a script for the completion of commands with Tab."
        ),
    },
    context_settings={"help_option_names": ["-h", "--help"]},
)
@click.version_option(package_name="result-inbox")
def main() -> None:
    """Use an Orbit platform, or run one.

    task, schedule, queue, sub and worker connect to the platform at ORBIT_URL with the credentials in
    ORBIT_CREDENTIALS_FILE. ORBIT_TOKEN and ORBIT_QUEUE_ID override the values in this file. For an embedded Orbit,
    task, schedule, queue and sub only need ORBIT_RECEIVER_DSN, or run as `manage.py orbit`.

    Commands print tables in a terminal, and otherwise one line for each object. Programs should use --json. The exit
    code is 1 if the platform refuses or does not answer, and 2 for a wrong command or setting.
    """

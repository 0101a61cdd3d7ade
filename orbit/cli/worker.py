"""`orbit worker`: run the handlers of a module. It handles signals before it imports the module."""

from __future__ import annotations

import sys
from datetime import timedelta
from typing import Any, cast

import click

from orbit.runtime.variables import withhold_page_tokens
from orbit.sdk import InvalidConfiguration, WorkerRunner
from orbit.sdk.runner.service import registry_of
from orbit.sdk.usercode.django import load_in_project
from orbit.sdk.usercode.named import NotFound
from orbit.terminal.examples import examples
from orbit.terminal.options import drain_option, processes_options, queues_option


@click.command(
    context_settings={"help_option_names": ["-h", "--help"]},
    epilog=examples("orbit worker shop.worker:runner", "orbit worker shop.worker:runner --processes --drain 2m"),
)
@click.argument("runner", metavar="MODULE:RUNNER")
@queues_option
@processes_options
@drain_option
def worker(
    *,
    runner: str,
    queues: tuple[str, ...],
    processes: bool | None,
    max_tasks_per_child: int | None,
    max_memory_per_child: int | None,
    drain: timedelta,
) -> None:
    """Run the tasks of a WorkerRunner until SIGTERM or SIGINT.

    MODULE:RUNNER is its name: worker:runner is the variable `runner` in worker.py. The module is searched in the
    current folder too. This needs ORBIT_URL and ORBIT_CREDENTIALS_FILE, and does the same as a program that calls
    runner.main(). But a signal also counts while Python imports your module, even in process 1 of a container.

    An App is a WorkerRunner too; that of a Django project is receiver.django:app. With DJANGO_SETTINGS_MODULE, this
    sets Django up.
    """
    # The handlers get the same stdout as in a program of their own.
    sys.stdout = sys.__stdout__
    try:
        found = load_in_project(runner)
    except NotFound as error:
        raise click.UsageError(f"{runner}: {error}") from None
    if not isinstance(found, WorkerRunner):
        raise click.UsageError(f"{runner}: is not a WorkerRunner or an App")
    if (receiver := click.get_current_context().obj) is not None:
        receiver.variables(starts_node=False)  # the launcher's object adds Django's settings to the environment
    withhold_page_tokens()
    if queues and not hasattr(found, "queues"):
        raise click.UsageError(f"{runner}: --queues is for an App, whose tasks have a queue_name")
    try:
        if queues:
            cast("Any", found).queues = queues
        registry_of(found).set_processes(processes, max_tasks_per_child, max_memory_per_child)
    except InvalidConfiguration as error:
        raise click.UsageError(str(error)) from None
    raise SystemExit(found.main(drain_s=drain.total_seconds()))

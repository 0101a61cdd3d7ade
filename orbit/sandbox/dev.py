"""`orbit dev`: a temporary Orbit with a queue, credentials and a sample worker, or with the user's app."""

from __future__ import annotations

import os
import secrets
import shlex
import shutil
import sys
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from orbit.runtime.process.lifetime import INTERRUPTED
from orbit.runtime.records import DETAILS_VARIABLE
from orbit.runtime.settings import unless_blank
from orbit.sandbox.app import check_source, create_tables, load_app, module_of, start, start_receiver
from orbit.sandbox.data import Data, open_data
from orbit.sandbox.errors import SandboxError
from orbit.sandbox.mysql.ports import free_port
from orbit.sandbox.node import HOME, SERVE_DEADLINE_S
from orbit.sandbox.processes.child import end, spawn
from orbit.sandbox.stack import Sandbox, open_sandbox
from orbit.sandbox.supervise import Interrupted, Signals, run_command, stay
from orbit.terminal.examples import examples

if TYPE_CHECKING:
    import subprocess
    from collections.abc import Callable, Mapping

_WORKER: Final = (sys.executable, "-m", "orbit.sandbox.sample_worker")
_TASKS_TOKEN: Final = "ORBIT_PAGE_TOKEN"  # noqa: S105 - the name of a variable
_RESULTS_TOKEN: Final = "RECEIVER_PAGE_TOKEN"  # noqa: S105 - the name of a variable
_TRY: Final = """
Orbit is running. Export the variables above in another terminal, and try:

  orbit task submit text.normalize --payload '{"text": "  hello  "}'
  orbit task submit demo.flaky --payload '{}' --max-attempts 2
  orbit task submit demo.sleep --payload '{"seconds": 60}'     # then: orbit task cancel TASK_ID
  orbit task submit demo.crash --payload '{}'                  # then: orbit task list, history, resolve
  orbit task show TASK_ID --show-result

Press Ctrl-C to stop. $fate"""
_TRY_WITHOUT_WORKER: Final = """
Orbit is running, but no worker: tasks wait until you start yours. Export the variables above in two other terminals.
Start your worker in one of them, and submit a task for one of its handlers in the other:

  orbit task submit TASK_TYPE --payload '{}'
  orbit task show TASK_ID --show-result

Press Ctrl-C to stop. $fate"""


_TRY_APP: Final = """
Orbit and your app are running. Export the variables above in another terminal, and try:

  orbit task submit TASK_TYPE --payload '{}' --wait
  orbit-sandbox sql 'SELECT task_id, state FROM receiver_task_views'

Press Ctrl-C to stop. $fate"""
_TRY_COMMAND: Final = """
Orbit is running until your command ends; `exit` ends a shell. $fate
For another terminal, `export -p | grep -E 'ORBIT_|RECEIVER_'` prints the variables."""


@click.command(
    context_settings={"help_option_names": ["-h", "--help"], "allow_interspersed_args": False},
    epilog=examples("orbit dev", "orbit dev --app shop.py --data .orbit", "orbit dev --app shop.py -- bash --norc"),
)
@click.option(
    "--app",
    "file",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    help="Run the worker of this Python file, and a receiver with its handler and its tables.",
)
@click.option(
    "--data",
    "folder",
    type=click.Path(file_okay=False, path_type=Path),
    help="Keep the databases, credentials and ports in this folder for the next start.",
)
@click.option("--worker/--no-worker", default=True, show_default=True, help="Start the sample worker, or the app's.")
@click.argument("command", nargs=-1, type=click.UNPROCESSED)
def dev(*, file: Path | None, folder: Path | None = None, worker: bool, command: tuple[str, ...]) -> None:
    """Run a temporary Orbit with a sample worker until Ctrl-C.

    When it is ready, it prints the variables of `orbit-sandbox run`, such as ORBIT_URL, as NAME=value lines, and
    a password for the pages as RECEIVER_PAGE_TOKEN. With COMMAND, such as a shell, it runs that with these variables
    instead, and ends with its exit code. It uses the MySQL server in ORBIT_SANDBOX_MYSQL_DSN, or starts one. At the
    end, all data is removed, unless there is --data.

    The file of --app has an App, which restarts when a Python file changes. Or it has a WorkerRunner `runner`, which
    replaces the sample worker, and a handler `on_result` for the receiver. A text `schema` in it has the SQL that
    creates your tables.
    """
    module = None if file is None else module_of(file)
    if file is not None and module is None:
        raise click.UsageError("--app must be a file such as shop.py, in the current folder or below it")
    if command and shutil.which(command[0]) is None:
        raise click.UsageError(f"there is no command {command[0]}; to run a Python file, write --app before it")
    signals = Signals()
    signals.install()
    if not {DETAILS_VARIABLE, f"{DETAILS_VARIABLE}_FILE"} & os.environ.keys():
        os.environ[DETAILS_VARIABLE] = "1"
    try:
        if file is not None:
            check_source(file)
        with ExitStack() as stack:
            data = None if folder is None else stack.enter_context(open_data(folder))
            page, password = _address(data, "tasks_page_port"), _page_password(data)
            for_node = {"ORBIT_PAGE": page, **_unless_chosen(_TASKS_TOKEN, password)}
            for_receivers = _unless_chosen(_RESULTS_TOKEN, password)
            sandbox = stack.enter_context(open_sandbox(os.environ | for_node, on_progress=_say, data=data))
            os.environ.update(for_receivers)
            started = _start(sandbox, module, stack, data, worker=worker)
            variables, fate = sandbox.exports() | for_receivers | started.variables, "This removes all data."
            if data is not None:
                data.write("env", "".join(f"export {name}={shlex.quote(value)}\n" for name, value in variables.items()))
                fate = f"Your data stays, and `. {shlex.quote(str(data.path / 'env'))}` loads the variables."
            signals.running()
            if not command:
                for name, value in variables.items():
                    click.echo(f"{name}={value}")
                sys.stdout.flush()
            hint = _TRY_COMMAND if command else _TRY_APP if module else _TRY if worker else _TRY_WITHOUT_WORKER
            click.echo(f"{hint.replace('$fate', fate)}\n", err=True)
            _show_page("tasks", page, _TASKS_TOKEN, for_node)
            if started.page is not None:
                _show_page("results", started.page, _RESULTS_TOKEN, for_receivers)
            status = _run(command, sandbox, signals, lambda: sandbox.node.failure() or started.failure())
    except (SandboxError, OSError) as error:
        _say(str(error))
        status = 1
    except Interrupted:
        status = INTERRUPTED
    raise SystemExit(status)


@dataclass(slots=True)
class _Started:
    """What runs beside Orbit. `page` is that of the receiver."""

    processes: dict[str, subprocess.Popen[bytes]] = field(default_factory=dict)
    variables: dict[str, str] = field(default_factory=dict)
    page: str | None = None

    def failure(self) -> str | None:
        ended = (
            f"{name} ended with {process.returncode}"
            for name, process in self.processes.items()
            if process.poll() is not None
        )
        return next(ended, None)


def _address(data: Data | None, name: str) -> str:
    return f"127.0.0.1:{free_port() if data is None else data.port(name, free_port())}"


def _page_password(data: Data | None) -> str:
    """Make a password for the pages. With `data`, it stays, so that a browser does not ask again after each start."""
    password = secrets.token_hex(16)
    if data is None:
        return password
    data.keep(page_password=data.kept.get("page_password", password))
    return data.kept["page_password"]


def _unless_chosen(name: str, password: str) -> dict[str, str]:
    """Return the variable with our password, or nothing if the user has set their own."""
    is_chosen = unless_blank(os.environ, name) not in {"", password} or unless_blank(os.environ, f"{name}_FILE")
    return {} if is_chosen else {name: password}


def _show_page(what: str, address: str, name: str, provided: Mapping[str, str]) -> None:
    password = provided.get(name, f"in {name}")
    click.echo(f"Your {what} in a browser: http://{address}/ with any user name, and the password {password}", err=True)


def _start(sandbox: Sandbox, module: str | None, stack: ExitStack, data: Data | None, *, worker: bool) -> _Started:
    """Start a worker, and for an app a receiver. They drain before Orbit stops. Their output goes to stderr."""
    # In this process too, because the user's module may read the variables when it is imported.
    environ = sandbox.environ(os.environ)
    os.environ.clear()
    os.environ.update(environ)
    started, app = _Started(), None if module is None else load_app(module)
    if app is not None:
        if app.on_result is not None:
            # Commands such as `receiver replay` need it too.
            os.environ["RECEIVER_HANDLER"] = started.variables["RECEIVER_HANDLER"] = app.on_result
        else:
            _say(f"{module} has no function `on_result`, so results only reach the receiver's own tables")
        create_tables(app, sandbox.receiver_dsn, data, _say)
    command: tuple[str, ...] = ("consume",)
    if worker and app is not None and app.runner is not None and app.runner == app.on_result:
        command = ("work", app.runner, "--reload")
        # The supervisor outlives an app that fails, so a failure looks like a slow start from here.
        _say(f"waiting up to {SERVE_DEADLINE_S:.0f} s for your app; after an error, save a correction or press Ctrl-C")
    elif worker:
        if app is None or app.runner is None:
            name, process = "the sample worker", spawn(_WORKER, folder=HOME, stdout=sys.stderr.fileno())
        else:
            name, process = "your worker", start("orbit", "worker", app.runner)
        stack.callback(end, process)
        started.processes[name] = process
    if app is not None:
        started.page = _address(data, "results_page_port")
        started.processes["the receiver"] = start_receiver(stack, started.page, *command)
    return started


def _run(command: tuple[str, ...], sandbox: Sandbox, signals: Signals, failed: Callable[[], str | None]) -> int:
    """Run the command, or wait for a signal. Return the exit code."""
    if command:
        status = run_command(command, sandbox, signals)
        failure = failed()
    else:
        status, failure = 0, stay(signals, failed)
        signals.ending()
    if failure is None:
        return status
    _say(failure)
    return status or 1


def _say(text: str) -> None:
    click.echo(f"dev: {text}", err=True)

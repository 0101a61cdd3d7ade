"""`orbit-sandbox run [-- COMMAND]`: a temporary MySQL and Orbit for one command, or until Ctrl-C.

`sql` and `mysql-args` give access to the database of a running sandbox.
"""

from __future__ import annotations

import errno
import os
import shlex
import shutil
import sys
from typing import TYPE_CHECKING, Final

import click

from orbit.sandbox.errors import SandboxError
from orbit.sandbox.sql import client_arguments, database_of, run_sql
from orbit.sandbox.stack import Sandbox, open_sandbox
from orbit.sandbox.supervise import Interrupted, Signals, run_command, stay
from orbit.terminal.completion import completion
from orbit.terminal.examples import examples
from orbit.terminal.lines import printable

if TYPE_CHECKING:
    from orbit.mysql.dsn import DSN

NOT_FOUND: Final = 127
"""The exit code of a shell for a command that does not exist."""


@click.group(context_settings={"help_option_names": ["-h", "--help"]})
@click.version_option(package_name="result-inbox")
def main() -> None:
    """Start a temporary MySQL and Orbit on this machine."""


main.add_command(completion)


@main.command(
    context_settings={"ignore_unknown_options": True, "allow_interspersed_args": False},
    epilog=examples("orbit-sandbox run", "orbit-sandbox run -- receiver init --subscribe"),
)
@click.argument("command", nargs=-1, type=click.UNPROCESSED)
def run(command: tuple[str, ...]) -> None:
    """Run COMMAND with a temporary MySQL and Orbit.

    COMMAND gets the variables ORBIT_URL, ORBIT_CREDENTIALS_FILE and ORBIT_RECEIVER_DSN. It also gets ORBIT_MYSQL_DSN
    for orbit-admin, and ORBIT_RECEIVER_PRUNE_DSN for `receiver prune --tasks`. The exit code is that of COMMAND.
    Without COMMAND, the variables are printed on stdout as NAME=value lines, and the sandbox runs until Ctrl-C or
    SIGTERM. At the end, its processes, databases and files are removed. Progress messages go to stderr.
    """
    if command and shutil.which(command[0]) is None:
        # The guard says the same of a command that cannot be started, but only after the sandbox.
        click.echo(f"{command[0]}: {os.strerror(errno.ENOENT)}", err=True)
        sys.exit(NOT_FOUND)
    signals = Signals()
    signals.install()
    try:
        with open_sandbox(on_progress=_say, log_to_stderr=not command) as sandbox:
            signals.running()
            status = _run(command, sandbox, signals)
            signals.ending()
    except (SandboxError, OSError) as error:
        # An OSError names the file, for example if the cache folder cannot be created or the disk is full.
        _say(str(error))
        status = 1
    except Interrupted as interruption:
        status = 128 + interruption.number
    sys.exit(status)


@main.command(
    context_settings={"ignore_unknown_options": True},  # SQL can begin with a comment, which looks like an option
    epilog=examples("orbit-sandbox sql 'SELECT task_id, state FROM receiver_task_views'"),
)
@click.argument("statements")
def sql(statements: str) -> None:
    """Run SQL in the database of a running sandbox.

    STATEMENTS are separated by semicolons, and each is committed. A result is printed with the names of its columns,
    and with tabs between the values. The database is that in ORBIT_RECEIVER_DSN, which must be a sandbox's.
    """
    dsn = _database()
    try:
        for row in run_sql(dsn, statements):
            click.echo("\t".join(map(printable, row)))
    except SandboxError as error:
        _say(str(error))
        sys.exit(1)


@main.command("mysql-args", epilog=examples("mysql $(orbit-sandbox mysql-args)"))
def mysql_args() -> None:
    """Print the arguments for a MySQL client.

    They lead mysql or mysqldump to the database in ORBIT_RECEIVER_DSN, which must be a sandbox's. They contain the
    password of its temporary account.
    """
    click.echo(shlex.join(client_arguments(_database())))


def _database() -> DSN:
    try:
        return database_of(os.environ)
    except SandboxError as error:
        _say(str(error))
        sys.exit(2)


def _run(command: tuple[str, ...], sandbox: Sandbox, signals: Signals) -> int:
    if command:
        status = run_command(command, sandbox, signals)
        failure = sandbox.node.failure()
        if failure is not None:
            _say(failure)
        elif status not in (0, NOT_FOUND):
            _say(f"the command ended with {status}; last lines of the platform's log:\n{sandbox.node.log}")
        return status
    for name, value in sandbox.exports().items():
        click.echo(f"{name}={value}")
    sys.stdout.flush()
    failure = stay(signals, sandbox.node.failure)
    if failure is not None:
        _say(failure)
    return 0 if failure is None else 1


def _say(text: str) -> None:
    click.echo(f"sandbox: {text}", err=True)

"""What the administrator's commands share: the database, errors, and files with a new token."""

from __future__ import annotations

import json
import os
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NoReturn

import click

from orbit.mysql.dsn import DSN, InvalidDSN
from orbit.mysql.errors import DatabaseError
from orbit.protocol.errors import InvalidValue
from orbit.protocol.http.permissions import Permission
from orbit.runtime.output import OutputFailed, write_lines
from orbit.runtime.process.journal import as_error
from orbit.runtime.process.lifetime import undone_by_signal
from orbit.runtime.settings import Environment, SettingsError
from orbit.server.records.migrate import MigrationError, UnknownSchema
from orbit.server.run.startup import UnfitServer
from orbit.server.services.credentials import AlreadyRevoked, UnknownCredential
from orbit.server.services.names import UnknownName
from orbit.terminal.options import option_group

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

USAGE: Final = 2
FAILURE: Final = 1

output_option: Final = click.option(
    "--output",
    required=True,
    type=click.Path(dir_okay=False, allow_dash=True, path_type=Path),
    help="The new credentials file. Only its owner can read it. With -, the token is printed on stdout.",
)

_FILE_BYTES: Final = 4096
"""More than any credentials file needs."""

credential_options: Final = option_group(
    click.option("--application", required=True, help="The program that submits tasks or consumes events."),
    click.option("--namespace", required=True, help="The namespace of the queue and its subscriptions."),
    click.option("--environment", required=True, help="Such as development or production."),
    click.option("--queue", required=True, help="The only queue that the credential gives access to."),
    click.option("--worker-access", is_flag=True, help="Also allow running tasks."),
    click.option("--event-access", is_flag=True, help="Also allow subscribing to events and consuming them."),
    click.option("--queue-access", is_flag=True, help="Also allow pausing and limiting the queue."),
    click.option(
        "--task-access", is_flag=True, help="Also allow resolving and retrying tasks, and reading their audit."
    ),
    click.option("--schedule-access", is_flag=True, help="Also allow managing schedules."),
    click.option(
        "--permission",
        "permissions",
        multiple=True,
        metavar="NAME",
        type=click.Choice([permission.value for permission in Permission]),
        help="Allow only this, such as events:read, instead of all the above; repeat the option for several.",
    ),
    output_option,
)
"""The options for a new credential. The command passes them on to `bootstrap`."""

SCOPE_EXAMPLE: Final = "--application shop --namespace default --environment production --queue orders"


_EXPECTED: Final = (
    *(DatabaseError, MigrationError, UnfitServer, UnknownSchema),
    *(AlreadyRevoked, UnknownCredential, UnknownName),
)
"""Errors whose messages contain no secrets."""


def database() -> DSN:
    """Read Orbit's DSN. Ends the command with 2 if it is missing or wrong."""
    try:
        environment, name = Environment(os.environ), "ORBIT_MYSQL_DSN"
        return DSN.parse(environment.secret(name), source=name, again=environment.again(name))
    except (SettingsError, InvalidDSN) as error:
        fail(str(error), USAGE)


def fail(message: str, code: int) -> NoReturn:
    """Print an error on stderr and end the process with this exit code."""
    click.echo(as_error(f"error: {message}"), err=True)
    raise SystemExit(code)


@contextmanager
def errors_end_the_command() -> Iterator[None]:
    """Print an expected error and end the process with 1, or with 2 for a wrong argument."""
    try:
        yield
    except InvalidValue as error:
        fail(f"--{error}", USAGE)
    except _EXPECTED as error:
        fail(str(error), FAILURE)


def hand_over(output: Path, make: Callable[[], dict[str, Any]]) -> None:
    """Create a credential, and write its file. Ends the command if one of them fails."""
    with errors_end_the_command():
        if str(output) == "-":
            text = _text(make())
            try:
                write_lines(text)
            except OutputFailed as error:
                # Also if a pipe's reader has left, because the token is lost.
                fail(str(error), FAILURE)
            return
        try:
            # Create the file and reserve its space first, because a token that cannot be stored is lost.
            with _new_file(output) as file:
                _write(file, " " * _FILE_BYTES)
                os.lseek(file, 0, os.SEEK_SET)
                _write(file, _text(make()) + "\n")
        except FileExistsError:
            fail(f"{output} already exists and is not overwritten", USAGE)
        except OSError as error:
            fail(f"{output} cannot be written: {error.strerror}", FAILURE)
        write_lines(f"orbit_credentials={output}")


@contextmanager
def _new_file(path: Path) -> Iterator[int]:
    """Create a file that only its owner can use. It is removed if the code in the context fails or is interrupted."""
    file = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    try:
        with undone_by_signal(path.unlink):
            yield file
    except BaseException:
        path.unlink()
        raise
    finally:
        os.close(file)


def _text(content: dict[str, Any]) -> str:
    return json.dumps(content, indent=2)


def _write(file: int, text: str) -> None:
    data = text.encode()
    view = memoryview(data)
    while view:
        view = view[os.write(file, view) :]
    os.ftruncate(file, len(data))
    os.fsync(file)

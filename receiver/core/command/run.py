"""The runtime that all commands of `receiver` share. Each reads its settings only from the environment."""

from __future__ import annotations

import os
import sys
from contextlib import asynccontextmanager, contextmanager
from functools import partial, wraps
from typing import TYPE_CHECKING, Final, NoReturn, TypeVar

import click

from orbit.mysql.errors import DatabaseError
from orbit.mysql.lane import Lane
from orbit.runtime.advice import as_typed
from orbit.runtime.logs import get_logger, importing_application
from orbit.runtime.output import OutputFailed
from orbit.runtime.process import loop
from orbit.runtime.process.journal import as_error
from orbit.sdk import InvalidConfiguration, OrbitClient
from orbit.sdk.greenlets import separate_loops
from receiver.core.command.orbit_access import get_orbit_variables
from receiver.core.fatal_errors import expected_errors, explain_error
from receiver.core.settings import (
    DSN_VARIABLE,
    SETTINGS_ERRORS,
    load_consume_settings,
    load_settings,
)
from receiver.core.setup import StartRefused
from receiver.core.setup.subscribe import with_subscription

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Coroutine, Iterator, Mapping
    from typing import Any

    from receiver.core.settings import ConsumeSettings, Settings

EXIT_FAILURE: Final = 1
EXIT_USAGE: Final = 2
EXIT_INTERRUPTED: Final = 130

T = TypeVar("T")

_log: Final = get_logger("receiver.commands.run")  # users' filters know this name


def current_options() -> Mapping[str, Any]:
    """Parse the command's options again, so that they reflect the current environment. Raises UsageError.

    `receiver work` needs this, because it loads Django's settings late, and those can set an option's variable.
    """
    options: Mapping[str, Any] = click.get_current_context().obj()
    return options


def read_settings(loader: Callable[[Mapping[str, str]], T]) -> T:
    """Call `loader` with the environment variables, and return its result. Exits with 2 if a setting is wrong.

    If the loader needs Orbit's address and Orbit is embedded, this starts it first.
    """
    variables = get_orbit_variables_or_exit() if loader in {load_settings, load_consume_settings} else os.environ
    # A loader may import the application's modules. `importing_application` takes our log handler away meanwhile,
    # because their `logging.basicConfig` would do nothing if a handler were already installed.
    with exit_on_error(), importing_application():
        return loader(variables)


def get_orbit_variables_or_exit() -> Mapping[str, str]:
    """Return the environment with Orbit's address and token. Exit with a message if an embedded Orbit cannot start."""
    with exit_on_error():
        return get_orbit_variables()


@contextmanager
def exit_on_error() -> Iterator[None]:
    """End the process with 2 after a wrong setting, and with 1 after an error of the database or an embedded Orbit."""
    try:
        yield
    except SETTINGS_ERRORS as error:
        fail(str(error), EXIT_USAGE)
    except StartRefused as error:
        fail(str(error), EXIT_USAGE if error.wrong_setting else EXIT_FAILURE)
    except DatabaseError as error:
        fail(explain_error(error), EXIT_FAILURE)


def read_subscribed_settings() -> ConsumeSettings:
    """Read the settings of `consume`, and ask Orbit for the subscription if none is configured."""
    return run_or_exit(with_subscription(read_settings(load_consume_settings)))


def run_or_exit(coroutine: Coroutine[Any, Any, T], variable: str = DSN_VARIABLE) -> T:
    """Run a command's coroutine in a new event loop and return its result. If it fails, exit with a message.

    `variable` names the environment variable with the DSN that the coroutine uses, for the message.
    """
    try:
        separate_loops()
        return loop.run(coroutine)
    except InvalidConfiguration as error:
        coroutine.close()  # if it was never started, Python would otherwise warn that it was never awaited
        fail(str(error), EXIT_USAGE)
    except expected_errors() as error:
        fail(explain_error(error, variable), EXIT_FAILURE)
    except (OutputFailed, OSError, click.UsageError):
        # The program's entry point reports the first two, and click the third.
        raise
    except KeyboardInterrupt:
        fail("interrupted", EXIT_INTERRUPTED)
    except Exception as error:  # noqa: BLE001 - the process ends here
        # Log only classes and positions, because the text of an unexpected error can contain secrets.
        _log.exception("unexpected error")
        fail(f"unexpected {type(error).__name__}; the log has its position in the code", EXIT_FAILURE)


def with_settings(
    loader: Callable[[Mapping[str, str]], object],
) -> Callable[[Callable[..., Coroutine[Any, Any, None]]], Callable[..., None]]:
    """Return a decorator that turns an async function into a synchronous command.

    The command reads the settings with `loader`, and runs the function with them as its first argument. For the
    settings of `consume`, it also looks the subscription up in Orbit if none is configured.
    """
    get_settings = read_subscribed_settings if loader is load_consume_settings else partial(read_settings, loader)

    def decorate(function: Callable[..., Coroutine[Any, Any, None]]) -> Callable[..., None]:
        @wraps(function)
        def command(**options: Any) -> None:
            run_or_exit(function(get_settings(), **options))

        return command

    return decorate


@asynccontextmanager
async def connect_orbit_and_database(settings: Settings, name: str) -> AsyncIterator[tuple[OrbitClient, Lane]]:
    """Yield a client for Orbit, and a lane with this name to the receiver's database."""
    async with OrbitClient(settings.url, settings.credentials) as client, Lane(settings.dsn, name=name) as lane:
        yield client, lane


def print_stderr(text: str) -> None:
    """Print a message on stderr. Commands that it suggests are rewritten for this project, as with `manage.py`."""
    click.echo(as_typed(text), err=True)


def fail(message: str, code: int) -> NoReturn:
    """Print an error on stderr and end the process with this exit code."""
    print_stderr(as_error(f"error: {message}"))
    raise SystemExit(code)


def clear_progress_bar() -> None:
    """Erase the progress bar before other output. The bar's next update draws it again."""
    if sys.stderr is not None and sys.stderr.isatty():
        click.echo("\r\033[K", nl=False, err=True)

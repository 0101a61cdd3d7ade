"""The runtime that all commands of `receiver` share. Each reads its settings only from the environment."""

from __future__ import annotations

import sys
from contextlib import asynccontextmanager, contextmanager
from functools import wraps
from typing import TYPE_CHECKING, Final, NoReturn, TypeVar

import click

from orbit.mysql.dsn import DSN
from orbit.mysql.errors import DatabaseError
from orbit.mysql.lane import Lane
from orbit.runtime.advice import as_typed
from orbit.runtime.logs import get_logger, importing_application
from orbit.runtime.output import OutputFailed
from orbit.runtime.process import loop
from orbit.runtime.process.journal import as_error
from orbit.runtime.variables import VARIABLES, withhold_page_tokens
from orbit.sdk import InvalidConfiguration, OrbitClient, OrbitError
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
from receiver.core.setup.node import check_node, is_outage
from receiver.core.setup.subscribe import with_subscription
from receiver.core.setup.tables import check_tables_of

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
    variables = get_orbit_variables_or_exit() if loader in {load_settings, load_consume_settings} else VARIABLES
    # A loader may import the application's modules. `importing_application` takes our log handler away meanwhile,
    # because their `logging.basicConfig` would do nothing if a handler were already installed.
    with exit_on_error(), importing_application():
        settings = loader(variables)
    if loader is load_consume_settings:  # which has imported the handler
        withhold_page_tokens()
    return settings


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
    """Read the settings of `consume`, check the node and the tables, and look up the subscription if necessary."""
    return run_or_exit(_check_and_subscribe(read_settings(load_consume_settings)))


async def _check_and_subscribe(settings: ConsumeSettings) -> ConsumeSettings:
    async with OrbitClient(settings.url, settings.credentials) as client:
        try:
            await check_node(client)
        except OrbitError as error:
            # Some repairs work while Orbit is down. The others fail at their own first request.
            if not (settings.subscription_id and is_outage(error)):
                raise
        settings = await with_subscription(settings, client)
    await check_tables_of(settings.dsn)
    return settings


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
    loader: Callable[[Mapping[str, str]], Settings | DSN], *, inbox_suffices: bool = False
) -> Callable[[Callable[..., Coroutine[Any, Any, None]]], Callable[..., None]]:
    """Return a decorator that turns an async function into a synchronous command.

    The command reads the settings with `loader`, checks the tables, and runs the function with the settings as its
    first argument. `read_subscribed_settings` reads those of `consume`.
    """

    def get_settings() -> Settings | DSN:
        if loader is load_consume_settings:
            return read_subscribed_settings()
        settings = read_settings(loader)
        run_or_exit(
            check_tables_of(settings if isinstance(settings, DSN) else settings.dsn, inbox_suffices=inbox_suffices)
        )
        return settings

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

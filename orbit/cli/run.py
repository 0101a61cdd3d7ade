"""Run a command with a client from the environment's settings, and report errors."""

from __future__ import annotations

import os
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final, NoReturn

import click
import msgspec

from orbit.protocol.errors import ErrorCode
from orbit.protocol.http.patterns import in_words
from orbit.protocol.keys import random_key
from orbit.runtime.advice import as_typed
from orbit.runtime.logs import configure_logging, get_logger
from orbit.runtime.output import OutputFailed
from orbit.runtime.process.journal import as_error
from orbit.runtime.process.loop import run as run_loop
from orbit.runtime.settings import SettingsError
from orbit.sdk import (
    HTTPError,
    InvalidConfiguration,
    InvalidRequest,
    OrbitClient,
    OrbitError,
    TransportError,
)
from orbit.sdk.version import check_version
from orbit.terminal.printer import Printer
from orbit.terminal.shell import option

FAILURE: Final = 1
USAGE: Final = 2
_NO_URL: Final = (
    "ORBIT_URL: is not set; for an embedded Orbit, set only ORBIT_RECEIVER_DSN, or name your Celery app with -A before"
    " the command"
)
_IF_TAKEN: Final = "for a new operation, use another --key"


_log = get_logger(__name__)

key_option: Final = click.option(
    "--key",
    default=None,
    help="Operation key. To repeat an operation after a lost answer, use its first key. By default a new one.",
)
limit_option: Final = click.option(
    "--limit", type=click.IntRange(1, 100_000), default=50, show_default=True, help="Maximum number of entries."
)
after_option: Final = click.option("--after", default=None, help="Continue a list: the value that it printed.")


def once(_: click.Context, __: click.Parameter, values: tuple[Any, ...]) -> Any:
    """The callback for a selecting option that takes one value. Give it `multiple=True`, or click keeps the last."""
    if len(values) > 1:
        raise click.BadParameter("can only be given once")
    return values[0] if values else None


class Failed(Exception):
    """A command failed. The message gives the reason."""


def run(work: Callable[[OrbitClient], Awaitable[None]], *, key: str | None = None, if_taken: str = _IF_TAKEN) -> None:
    """Run `work` with a client. End the process with 1 or 2 if it fails.

    `key` is its operation key, if it has one. `if_taken` says what to do if that was used with other content.
    """
    configure_logging("WARNING")
    variables = _variables()
    if not variables.get("ORBIT_URL"):
        fail(_NO_URL, USAGE)

    async def with_client() -> None:
        async with OrbitClient.from_environment(variables) as client:
            await _check_node(client)
            await work(client)

    try:
        run_loop(with_client())
    except (InvalidConfiguration, InvalidRequest, SettingsError) as error:
        fail(str(error), USAGE)
    except (HTTPError, TransportError) as error:
        fail(_sentence(error, key, if_taken))
    except (OrbitError, Failed) as error:
        fail(str(error))
    except (OutputFailed, OSError):
        # The launcher reports them.
        raise
    except Exception as error:  # noqa: BLE001 - the process ends here
        # Log only classes and positions, because the text of an unexpected error can contain secrets.
        _log.exception("unexpected error")
        fail(f"unexpected {type(error).__name__}; the log has its position in the code")


async def _check_node(client: OrbitClient) -> None:
    """Raise NodeTooOld, or Failed if the node is reached but does not tell its version. Safe to cancel."""
    try:
        answer = await client.get_permissions()
    except (HTTPError, TransportError) as error:
        if isinstance(error, TransportError) and not error.outcome_unknown:
            return  # without a connection, the command's own errors say more, such as that of a wrong argument
        raise Failed(_sentence(error, None, _IF_TAKEN)) from None  # without the key, because nothing was done
    check_version(answer.version)


def _variables() -> Mapping[str, str]:
    """Return the environment. The launcher's object can add the variables that lead to an embedded Orbit."""
    context = click.get_current_context(silent=True)
    return os.environ if context is None or context.obj is None else context.obj.variables()


def print_answer(
    out: Printer, ask: Callable[[OrbitClient], Awaitable[msgspec.Struct]], *, key: str | None = None
) -> None:
    """Run one call and print its answer. Ends the process like `run`."""

    async def work(client: OrbitClient) -> None:
        out(await ask(client))

    run(work, key=key)


def operation_key(given: str | None) -> str:
    """Return the operation key. Print a new one on stderr, because the user needs it if the answer is lost."""
    if given is not None:
        return given
    key = random_key()
    say(f"operation key {key}")
    return key


def say(text: str) -> None:
    """Print a message for the user on stderr."""
    click.echo(as_typed(text), err=True)


def fail(message: str, code: int = FAILURE) -> NoReturn:
    """Print an error on stderr and end the process with this exit code."""
    say(as_error(f"error: {message}"))
    raise SystemExit(code)


def _sentence(error: HTTPError | TransportError, key: str | None, if_taken: str) -> str:
    text = str(error)
    if isinstance(error, HTTPError) and error.message is not None and error.permission is None:
        text += f": {''.join(sign if sign.isprintable() else ' ' for sign in in_words(error.message))}"
    if isinstance(error, HTTPError) and error.code == ErrorCode.IDEMPOTENCY_CONFLICT and key is not None:
        text += f"; {if_taken}"
    if error.outcome_unknown and key is not None:
        text += f"; it may have been done; to find out, run the same command with {option('--key', key)}"
    return text

"""The console scripts: `orbit`, `orbit-admin`, `orbit-sandbox` and `receiver`.

They first prepare the process, then import the program. If its extra is not installed, they print one line and exit
with 2.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Mapping, Sequence
from errno import EBADF
from traceback import format_tb
from typing import Final, NoReturn

from orbit.runtime.extras import MissingExtra, load
from orbit.runtime.output import OutputFailed
from orbit.runtime.process.journal import is_journal
from orbit.runtime.process.lifetime import FAILURE, INTERRUPTED, READER_LEFT, begin, leave, say_error

USAGE: Final = 2
_OF_A_RECEIVER: Final = ("ORBIT_RECEIVER_DSN", "ORBIT_RECEIVER_DSN_FILE", "DJANGO_SETTINGS_MODULE")
_CREDENTIALS: Final = ("ORBIT_CREDENTIALS_FILE", "ORBIT_TOKEN", "ORBIT_TOKEN_FILE")


def orbit() -> NoReturn:
    """Run `orbit`."""
    _start("orbit", "orbit.cli.main:main", drains=("serve", "worker"), obj=_ReceiverAccess())


class _ReceiverAccess:
    """What the commands of `orbit` need from the receiver, which they must not import."""

    def variables(self, *, starts_node: bool = True) -> Mapping[str, str]:
        """Return the environment. If it lacks the URL or a credential, the receiver's settings may lead to an Orbit.

        A complete one is left alone, because a token in the settings would replace that of an operator's credentials
        file. With `starts_node`, an embedded Orbit is started for the command.
        """
        is_complete = os.environ.get("ORBIT_URL") and any(map(os.environ.get, _CREDENTIALS))
        if is_complete or not self._is_configured():
            return os.environ
        read_variables = load("receiver.cli.commands.prepare:orbit_command_variables")
        variables: Mapping[str, str] = read_variables(starts_node=starts_node)
        return variables

    async def find_resent(self, client: object, task_ids: Sequence[str]) -> object:
        """Return the answer of `receiver.dashboard.commands.resends`, or None without a receiver. Safe to cancel."""
        if not self._is_configured():
            return None
        try:
            find = load("receiver.dashboard.commands.resends:find_resent", "receiver")
        except MissingExtra as error:
            return set(), {f"the search for messages {error}"}
        return await find(client, task_ids)

    def _is_configured(self) -> bool:
        from orbit.terminal.app import named_app

        return bool(named_app()) or any(map(os.environ.get, _OF_A_RECEIVER))


def receiver() -> NoReturn:
    """Run `receiver`."""
    _start("receiver", "receiver.cli:main", "receiver", drains=("consume", "dashboard", "tail", "work"))


def orbit_admin() -> NoReturn:
    """Run `orbit-admin`."""
    _start("orbit-admin", "orbit.server.run.admin:main", "server")


def orbit_sandbox() -> NoReturn:
    """Run `orbit-sandbox`."""
    _start("orbit-sandbox", "orbit.sandbox.cli:main", "sandbox", runs_another=True)


def run_command(command: Callable[[], object], *, drains: bool = False, as_shell: bool = False) -> NoReturn:
    """Run a command as this whole process, which ends with the command's exit code.

    If the command `drains`, it handles signals itself; see `begin`, also for `as_shell`.
    """
    begin(drains=drains, as_shell=as_shell)
    code = _code_of(command)
    if (tracing := sys.modules.get("orbit.tracing")) is not None:
        tracing.flush()
    leave(code)


def _start(
    program: str,
    where: str,
    extra: str | None = None,
    *,
    drains: tuple[str, ...] = (),
    runs_another: bool = False,
    obj: object = None,
) -> NoReturn:
    """Import and run a program. `drains` are its commands that run until a signal.

    If it `runs_another` program, as a shell does, its arguments need not be UTF-8, and it has a shell's exit codes.
    `obj` is that of click's context.
    """

    def command() -> None:
        if not runs_another and (wrong := _not_utf_8(sys.argv)):
            say_error(f"error: {wrong}")
            raise SystemExit(USAGE)
        try:
            _run_click(load(where, extra), obj)  # `receiver` imports its libraries only when it runs a command
        except MissingExtra as error:
            say_error(f"{program} {error}")
            raise SystemExit(USAGE) from None

    run_command(command, drains=_command_in(sys.argv[1:]) in drains, as_shell=runs_another)


def _command_in(arguments: Sequence[str]) -> str | None:
    """Return the command's name, before which only --app can stand. Signals cannot wait until click is imported."""
    words = iter(arguments)
    for word in words:
        if word in {"-A", "--app"}:
            next(words, None)
        elif not word.startswith(("-A", "--app=")):
            return word
    return None


def _run_click(main: Callable[..., object], obj: object) -> None:
    """Run a program of click. In systemd's journal, click's own report of a wrong option would have no level."""
    if not is_journal(2):
        main(obj=obj)
        return
    from click import Abort, ClickException

    try:
        code = main(obj=obj, standalone_mode=False)
    except ClickException as error:
        say_error(f"error: {error.format_message()}")
        raise SystemExit(error.exit_code) from None
    except Abort:
        raise SystemExit("error: aborted") from None
    raise SystemExit(code if isinstance(code, int) else 0)


def _not_utf_8(arguments: Sequence[str]) -> str | None:
    """Return a message about the first argument that is not UTF-8, or None. It does not contain an option's value."""
    for number, argument in enumerate(arguments):
        # Python represents such bytes by characters that cannot be encoded.
        if not any("\ud800" <= sign <= "\udfff" for sign in argument):
            continue
        before = arguments[number - 1] if number > 1 else ""
        name = next((word.partition("=")[0] for word in (argument, before) if word.startswith("-")), None)
        shown = f"after {name}" if name else os.fsencode(argument).decode(errors="backslashreplace")
        return f"argument {number} ({shown}) is not UTF-8"
    return None


def _code_of(command: Callable[[], object]) -> int:
    """Run a command. Return its exit code, after one line for what went wrong."""
    try:
        command()
    except SystemExit as end:
        if not isinstance(end.code, str):
            return end.code or 0
        text, code = end.code, FAILURE
    except OutputFailed as error:
        if error.reader_left:
            return READER_LEFT
        text, code = f"error: {error}", FAILURE
    except OSError as error:
        # Output has its own errors, so a closed descriptor can only be stdin.
        reason = "standard input is closed" if error.errno == EBADF else str(error)
        text, code = f"error: {reason}", FAILURE
    except KeyboardInterrupt:
        text, code = "error: interrupted", INTERRUPTED
    except Exception as error:  # noqa: BLE001 - the process ends here
        # Only positions, because the text of an unexpected error can contain secrets.
        positions = "".join(format_tb(error.__traceback__))
        text, code = f"{positions}error: unexpected {type(error).__name__}", FAILURE
    else:
        return 0
    say_error(text)
    return code

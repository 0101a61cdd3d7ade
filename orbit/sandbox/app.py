"""The user's side of `orbit dev`: the tables, the worker and the receiver that one Python file describes."""

from __future__ import annotations

import http.client
import os
import subprocess
import sys
import time
import warnings
from contextlib import closing
from importlib.util import decode_source
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple, cast

from orbit.sandbox.errors import SandboxError
from orbit.sandbox.mysql.ports import free_port
from orbit.sandbox.node import ADMIN_DEADLINE_S, HOME, SERVE_DEADLINE_S
from orbit.sandbox.processes.child import end, spawn
from orbit.sandbox.sql import run_sql
from orbit.sdk import WorkerRunner
from orbit.sdk.usercode.named import NotFound, load_named, shadowed

if TYPE_CHECKING:
    from collections.abc import Callable
    from contextlib import ExitStack

    from orbit.mysql.dsn import DSN
    from orbit.sandbox.data import Data

_POLL_S: Final = 0.05


class AppFile(NamedTuple):
    """What a file has: SQL for its tables, and the names of its WorkerRunner and of its handler for results.

    For an `App`, which is both, the two names are the same.
    """

    schema: str | None
    runner: str | None
    on_result: str | None


def module_of(file: Path) -> str | None:
    """Return the name under which a file is imported from the current folder, or None if there is none."""
    parts = Path(os.path.relpath(file)).with_suffix("").parts
    return ".".join(parts) if file.suffix == ".py" and not any("." in part or ":" in part for part in parts) else None


def check_source(file: Path) -> None:
    """Compile the file. It cannot run yet, because it may need the sandbox's variables. Raises SandboxError."""
    try:
        source = file.read_bytes()
    except OSError as error:
        raise SandboxError(f"{file} cannot be read: {error.strerror}") from None
    try:
        with warnings.catch_warnings(action="ignore"):  # the import shows them
            compile(source, file, "exec", dont_inherit=True)
    except (SyntaxError, ValueError) as error:  # before Python 3.11.4, a NUL is a ValueError
        place = f"{file}:{error.lineno}" if isinstance(error, SyntaxError) and error.lineno else file
        todo = "" if _is_text(source) else "; save the file as UTF-8"
        reason = error.msg if isinstance(error, SyntaxError) else error
        raise SandboxError(f"{type(error).__name__} at {place}: {reason}{todo}") from None


def _is_text(source: bytes) -> bool:
    """Whether Python can decode a file. UTF-16 without a byte order mark only shows in its NULs."""
    try:
        return "\0" not in decode_source(source)
    except (SyntaxError, ValueError, LookupError):
        return False


def load_app(module: str) -> AppFile:
    """Import the module. Raises SandboxError."""
    try:
        names = cast("dict[str, Any]", load_named(f"{module}:__dict__"))
    except NotFound as error:
        raise SandboxError(f"{module} {error}") from None
    runner, on_result = (f"{module}:{name}" if name in names else None for name in ("runner", "on_result"))
    # This package may not import the receiver's App. It is the only WorkerRunner that can be called.
    apps = [name for name, value in names.items() if issubclass(type(value), WorkerRunner) and callable(value)]
    # Beside an App, `on_result` is just a likely name for one of its handlers.
    if apps and (runner is None or ("runner" in apps and on_result is None)):
        if len(apps) > 1 and "app" not in apps:
            raise SandboxError(f"{module} has several Apps ({', '.join(apps)}); name the one to run `app`")
        runner = on_result = f"{module}:{'app' if 'app' in apps else apps[0]}"
    if runner is None and on_result is None:
        wanted = "an App, a WorkerRunner `runner` or a function `on_result`"
        raise SandboxError(shadowed(module) or f"{module} must have {wanted}")
    if not isinstance(schema := names.get("schema"), str | None):
        raise SandboxError(f"{module}.schema must be a text with SQL statements, not a {type(schema).__name__}")
    return AppFile(schema, runner, on_result)


def create_tables(app: AppFile, dsn: DSN, data: Data | None, say: Callable[[str], None]) -> None:
    """Create or migrate the tables of the receiver, subscribe, and run the app's SQL once. Raises SandboxError."""
    if "receiver_task_views" in _tables(dsn):
        _run_receiver("migrate")
    _run_receiver("init", "--subscribe")
    schema = (app.schema or "").strip()
    if data is None or not data.kept.get("schema"):
        run_schema(app.schema or "", dsn)
        if data is not None:
            data.keep(schema=schema)
    elif data.kept["schema"] != schema:
        say(f"`schema` has changed, but it runs only once for {data.path}; change your tables with `orbit-sandbox sql`")


def _tables(dsn: DSN) -> set[str]:
    return {row[0] for row in list(run_sql(dsn, "SHOW TABLES"))[1:]}


def _run_receiver(*arguments: str) -> None:
    with start("receiver", *arguments, output=subprocess.PIPE) as process:
        try:
            said, _ = process.communicate(timeout=ADMIN_DEADLINE_S)
        except subprocess.TimeoutExpired:
            said = b"it did not end in time"
        finally:
            status = end(process)
    if status != 0:
        raise SandboxError(f"receiver {arguments[0]} ended with {status}:\n{said.decode(errors='replace')}")


def run_schema(schema: str, dsn: DSN) -> None:
    """Run the app's SQL, if it has any yet. Raises SandboxError."""
    if schema.strip():
        before = _tables(dsn)
        try:
            list(run_sql(dsn, schema, must_commit=True))
        except BaseException as error:
            # MySQL cannot roll back CREATE TABLE, and the corrected text would fail at the tables of this attempt.
            for name in _tables(dsn) - before:
                list(run_sql(dsn, f"SET foreign_key_checks = 0; DROP TABLE `{name.replace('`', '``')}`"))
            if isinstance(error, SandboxError):
                raise SandboxError(f"your `schema` failed with {error}") from None
            raise


def start(program: str, *arguments: str, output: int | None = None) -> subprocess.Popen[bytes]:
    """Start a command of this project in the current folder, where it finds the user's module. It prints to stderr."""
    # With -P, a file such as click.py in that folder does not replace a library.
    code = f"import sys; sys.path.insert(0, {str(HOME)!r}); from orbit.launch import {program}; {program}()"
    output = sys.stderr.fileno() if output is None else output
    return spawn(
        [sys.executable, "-P", "-c", code, *arguments], stdout=output, stderr=output, with_group="--reload" in arguments
    )


def start_receiver(stack: ExitStack, page: str, *command: str) -> subprocess.Popen[bytes]:
    """Start `receiver consume` or `receiver work`, and wait until it is ready. Raises SandboxError."""
    health = f"127.0.0.1:{free_port()}"
    process = start("receiver", *command, "--page", page, "--http", health)
    stack.callback(end, process)
    deadline = time.monotonic() + SERVE_DEADLINE_S
    while not _is_ready(health):
        if process.poll() is not None:
            raise SandboxError(f"the receiver ended with {process.returncode}")
        if time.monotonic() > deadline:
            raise SandboxError(f"the receiver was not ready within {SERVE_DEADLINE_S:.0f} s")
        time.sleep(_POLL_S)
    return process


def _is_ready(address: str) -> bool:
    try:
        with closing(http.client.HTTPConnection(address, timeout=SERVE_DEADLINE_S)) as connection:
            connection.request("GET", "/readyz")
            return connection.getresponse().status == http.client.OK
    except (OSError, http.client.HTTPException):
        return False

"""Run a mysqld on a copy of a template. Fault tests can kill, pause and restart it."""

from __future__ import annotations

import hashlib
import os
import re
import secrets
import shutil
import signal
import subprocess
import time
from dataclasses import dataclass
from typing import TYPE_CHECKING

import pymysql

from orbit.mysql.dsn import DSN
from orbit.sandbox.errors import SandboxError
from orbit.sandbox.mysql.ports import free_port
from orbit.sandbox.mysql.server import read_version
from orbit.sandbox.mysql.versions import ServerVersion, parse_program_version
from orbit.sandbox.processes.child import STOP_DEADLINE_S, end, spawn, tail

if TYPE_CHECKING:
    from pathlib import Path

    from orbit.sandbox.data import Data
    from orbit.sandbox.mysql.cache import Cache

INITIALISE_DEADLINE_S = 180.0
START_DEADLINE_S = 90.0
_POLL_S = 0.05
_PORT_TRIES = 5
_PORT_TAKEN = "Address already in use"
_ADMIN = "sandbox"

# A small server for tests and demos. The two durability settings are the defaults, but they are set here because the
# tests depend on them: a confirmed commit must survive SIGKILL.
SETTINGS = (
    "--innodb-flush-log-at-trx-commit=1",
    "--sync-binlog=1",
    "--innodb-buffer-pool-size=128M",
    # With "loose", a server before 8.0.30 ignores this option, which it does not have.
    "--loose-innodb-redo-log-capacity=48M",
    "--max-connections=400",
    "--character-set-server=utf8mb4",
    # In the machine's own zone, a receiver with a handler would need a zone in its DSN.
    "--default-time-zone=+00:00",
    # The accounts allow any host. Without this option, every connection would wait for a DNS lookup.
    "--skip-name-resolve",
    # MySQL 9.7 has GTIDs by default, but 8.0 and 8.4 do not. Without them, the outbox's relay has to poll.
    "--gtid-mode=ON",
    "--enforce-gtid-consistency=ON",
    # No second port, and no access to files through SQL.
    "--mysqlx=OFF",
    "--secure-file-priv=NULL",
)


@dataclass(frozen=True, slots=True)
class MysqldProgram:
    """An installed mysqld: the command to run it, and the options with the location of its files."""

    command: tuple[str, ...]
    options: tuple[str, ...]
    banner: str
    version: ServerVersion

    @property
    def key(self) -> str:
        """The name of the template folder for this version."""
        slug = re.sub(r"[^0-9A-Za-z.-]", "-", self.version.text)
        return f"{slug}-{hashlib.sha256(self.banner.encode()).hexdigest()[:8]}"


def identify(command: tuple[str, ...], options: tuple[str, ...] = ()) -> MysqldProgram:
    """Ask a mysqld for its version. Raises SandboxError if it does not run or is not a supported MySQL."""
    try:
        answer = subprocess.run(  # noqa: S603 - the sandbox's own command
            [*command, "--no-defaults", "--version"],
            capture_output=True, text=True, timeout=30, check=True, stdin=subprocess.DEVNULL,
        )  # fmt: skip
        version = parse_program_version(answer.stdout)
    except (OSError, subprocess.SubprocessError, ValueError) as error:
        said = error.stderr.strip() if isinstance(error, subprocess.CalledProcessError) else type(error).__name__
        raise SandboxError(f"{command[-1]} does not print its version ({said})") from error
    refusal = version.refusal()
    if refusal is not None:
        raise SandboxError(f"{command[-1]} cannot be used: {refusal}")
    # Remove the path of the program from the text, so that the same version always uses the same template.
    return MysqldProgram(command, options, answer.stdout.partition("Ver ")[2], version)


def template(program: MysqldProgram, cache: Cache) -> Path:
    """Return an initialised, cleanly closed data directory for this version. It is created once and kept."""
    return cache.keep(f"templates/{program.key}", lambda folder: _initialise(program, folder))


def _initialise(program: MysqldProgram, folder: Path) -> None:
    log = folder / "initialise.log"
    process = spawn(
        [*_command(program, folder / "data"), "--initialize-insecure", f"--log-error={log}"],
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
    )
    try:
        status = process.wait(INITIALISE_DEADLINE_S)
    except subprocess.TimeoutExpired as error:
        raise SandboxError(f"mysqld did not initialise its data within {INITIALISE_DEADLINE_S:.0f} s") from error
    finally:
        end(process)
    if status != 0:
        raise SandboxError(f"mysqld --initialize-insecure ended with {status}:\n{tail(log)}")
    # This file has the server's identity. Each copy must create its own, or two copies could not replicate.
    (folder / "data" / "auto.cnf").unlink()


def _copy(source: Path, target: Path) -> None:
    """Copy a folder. GNU's cp shares the blocks where the file system can; any other cp refuses the option."""
    try:
        subprocess.run(  # noqa: S603 - the sandbox's own command
            ["cp", "-a", "--reflink=auto", source, target],  # noqa: S607 - coreutils
            check=True, stdin=subprocess.DEVNULL, stderr=subprocess.DEVNULL,
        )  # fmt: skip
    except (OSError, subprocess.CalledProcessError):
        shutil.copytree(source, target, dirs_exist_ok=True)


def _command(program: MysqldProgram, data: Path) -> list[str]:
    # mysqld only runs as root with this option. This is safe here: it listens on loopback and has no valuable data.
    user = ("--user=root",) if os.geteuid() == 0 else ()
    return [
        *program.command, "--no-defaults", *program.options, f"--datadir={data}",
        "--bind-address=127.0.0.1", *SETTINGS, *user,
    ]  # fmt: skip


class MysqldProcess:
    """One mysqld with its own copy of the template, on 127.0.0.1. Its port stays the same after a restart.

    Synchronous. Call it from a thread if an event loop must continue in the meantime. With `data`, its files, port
    and password are those of that folder, and stay there.
    """

    def __init__(self, program: MysqldProgram, cache: Cache, data: Data | None = None) -> None:
        source = template(program, cache)
        self._kept = data
        self.program = program
        self._folder = cache.new_run()
        self._process: subprocess.Popen[bytes] | None = None
        self._port: int | None = None
        known = {} if data is None else data.kept
        self._password = known.get("mysql_password") or secrets.token_urlsafe(18)
        try:
            if data is not None and "mysql_password" in known:
                self._port = data.port("mysql_port", free_port())
                # After a kill, this file has a process id that may now be a stranger's, and mysqld would not start.
                (self._data / "mysql.sock.lock").unlink(missing_ok=True)
                self.start()
            else:
                shutil.rmtree(self._data, ignore_errors=True)  # a first start that was interrupted has stored nothing
                _copy(source / "data", self._data)
                self.start()
                if data is not None:
                    series = "{}.{}".format(*program.version.number)
                    data.keep(mysql_password=self._password, mysql_port=str(self._port), mysql_series=series)
        except BaseException:
            self.close()
            raise

    @property
    def _data(self) -> Path:
        return self._folder.path / "data" if self._kept is None else self._kept.path / "mysql"

    @property
    def log(self) -> Path:
        """The server's error log."""
        return self._folder.path / "error.log"

    @property
    def pid(self) -> int | None:
        """The process id, or None if it is not running."""
        return None if self._process is None or self._process.poll() is not None else self._process.pid

    @property
    def admin(self) -> DSN:
        """The administrator's account for 127.0.0.1, with a new password for each run."""
        assert self._port is not None, "started once, in the constructor"
        return DSN((("127.0.0.1", self._port),), _ADMIN, self._password, None)

    def start(self) -> None:
        """Start the server and wait until it answers. Later starts use the same port and data.

        Raises SandboxError with the end of the error log if it does not answer.
        """
        if self.pid is not None:
            raise SandboxError("mysqld is already running")
        if self._port is not None:
            self._launch(self._port, ())
            return
        # mysqld runs this file before it opens the port, so the account always has a password.
        grant = self._folder.path / "first-start.sql"
        grant.write_text(
            f"CREATE USER '{_ADMIN}'@'%' IDENTIFIED BY '{self._password}';\n"
            f"GRANT ALL ON *.* TO '{_ADMIN}'@'%' WITH GRANT OPTION;\n"
            f"ALTER USER root@localhost ACCOUNT LOCK;\n"
        )
        for tried in range(1, _PORT_TRIES + 1):
            self._port = free_port()
            try:
                self._launch(self._port, (f"--init-file={grant}",))
            except SandboxError as error:
                # Another process took the port before mysqld could.
                if _PORT_TAKEN not in str(error) or tried == _PORT_TRIES:
                    raise
            else:
                break
        grant.unlink()

    def _launch(self, port: int, extra: tuple[str, ...]) -> None:
        self.log.unlink(missing_ok=True)
        folder = self._folder.path
        self._process = spawn(
            [
                *_command(self.program, self._data),
                f"--port={port}",
                "--socket=mysql.sock",
                f"--pid-file={folder / 'mysqld.pid'}",
                f"--log-error={self.log}",
                *extra,
            ],
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )
        try:
            self._wait_until_ready(self._process)
        except BaseException:
            self.kill()
            raise

    def _wait_until_ready(self, process: subprocess.Popen[bytes]) -> None:
        deadline = time.monotonic() + START_DEADLINE_S
        while True:
            status = process.poll()
            if status is not None:
                raise SandboxError(f"mysqld ended with {status} instead of starting:\n{tail(self.log)}")
            try:
                read_version(self.admin)
            except pymysql.MySQLError:
                if time.monotonic() > deadline:
                    raise SandboxError(
                        f"mysqld did not answer within {START_DEADLINE_S:.0f} s:\n{tail(self.log)}"
                    ) from None
                time.sleep(_POLL_S)
            else:
                return

    def stop(self, *, deadline_s: float = STOP_DEADLINE_S) -> None:
        """Stop the server with SIGTERM, as an administrator would, or with SIGKILL after the deadline."""
        if self._process is not None:
            end(self._process, deadline_s=deadline_s)
            self._process = None

    def kill(self) -> None:
        """Send SIGKILL and wait until the server has ended. After `start()`, all committed data must still exist."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()
            self._process = None

    def pause(self) -> None:
        """Stop all threads with SIGSTOP, as if the machine hung: sockets stay open, but nothing answers."""
        process = self._signal(signal.SIGSTOP)
        # kill(2) returns before the signal has arrived, and until then another thread could still answer.
        os.waitpid(process.pid, os.WUNTRACED)

    def resume(self) -> None:
        """Continue after `pause()`, with SIGCONT."""
        self._signal(signal.SIGCONT)

    def _signal(self, number: signal.Signals) -> subprocess.Popen[bytes]:
        process = self._process
        if process is None or process.poll() is not None:
            raise SandboxError("mysqld is not running")
        process.send_signal(number)
        return process

    def close(self) -> None:
        """End the server and remove its folder, but not that of `data`. Does nothing when called again."""
        if self._kept is not None:
            self.stop()  # MySQL only upgrades files that were closed cleanly
        # Use SIGKILL, because a paused server ignores other signals, and the data is not needed any more.
        self.kill()
        self._folder.remove()

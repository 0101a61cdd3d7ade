"""Run the commands of the version in the current folder, and note what a script sees of each.

Each command is a process of its own, which starts at the entry point of its console script. But it is forked from this
one, which has imported the code, because the imports take most of a command's time. So this one must have no threads.
"""

import asyncio
import os
import pkgutil
import re
import shlex
import signal
import sys
import time
import traceback
from contextlib import ExitStack
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory
from urllib.parse import unquote, urlsplit

import pymysql
from inputs import SCRIPTS, commands, prepare_forks

DEADLINE_S = 90


def until(condition, what):
    """The pause grows with the wait, because frequent looks would take the CPU from what they wait for."""
    began = time.monotonic()
    while not (found := condition()):
        waited_s = time.monotonic() - began
        assert waited_s < DEADLINE_S, f"waited in vain for {what}"
        time.sleep(min(0.01 + waited_s / 10, 0.2))
    return found


def sql(variable, statement):
    """Run a statement in the database that this variable names, and return the first column."""
    dsn = urlsplit(os.environ[variable])
    account = {"user": dsn.username, "password": unquote(dsn.password), "database": dsn.path[1:]}
    with pymysql.connect(host=dsn.hostname, port=dsn.port, autocommit=True, **account) as database:
        cursor = database.cursor()
        cursor.execute(statement)
        return [row[0] for row in cursor]


class Process:
    def __init__(self, name, main, variables, folder):
        self.name, self.code = name, None
        folder.mkdir()
        self._files = [folder / stream for stream in ("stdin", "stdout", "stderr")]
        for file in self._files:
            file.touch()
        self.pid = os.fork()
        if self.pid == 0:
            self._become(main, variables)

    def _become(self, main, variables):
        code = 1
        try:
            signal.signal(signal.SIGTERM, signal.SIG_DFL)
            for number, file in enumerate(self._files):
                os.dup2(os.open(file, os.O_RDWR), number)
            for name, value in variables.items():
                if value is None:
                    del os.environ[name]
                else:
                    os.environ[name] = value
            try:
                main()
                code = 0
            except SystemExit as end:
                code = 1 if isinstance(end.code, str) else end.code or 0
            except Exception:  # noqa: BLE001 - as Python does it at the end of a program
                traceback.print_exc()
            sys.stdout.flush()
        finally:
            os._exit(code)

    @property
    def output(self):
        return self._files[1].read_text()

    @property
    def log(self):
        return self._files[2].read_text()

    def ended(self):
        if self.code is None and (status := os.waitpid(self.pid, os.WNOHANG))[0]:
            self.code = os.waitstatus_to_exitcode(status[1])
        return self.code is not None

    def wait(self):
        until(self.ended, f"the end of {self.name}")
        return self

    def stop(self, how=signal.SIGTERM):
        if not self.ended():
            os.kill(self.pid, how)
        return self.wait()

    def says(self, pattern):
        """Wait until the output or the log has this pattern, and return its group."""

        def look():
            ended = self.ended()
            found = re.search(pattern, self.output + self.log)
            assert found or not ended, f"{self.name} has ended without {pattern}: {self.output}{self.log}"
            return found

        return until(look, f"{pattern} from {self.name}")[1]

    def __getitem__(self, field):
        return self.says(rf"(?<!\S){field}=(\S+)\s")


class Shell(ExitStack):
    """`values` are put in for the `$names` of a line. `steps` has the process of each line."""

    def __init__(self):
        super().__init__()
        # The traceback shows which step was waiting, and the context ends the other processes.
        signal.signal(signal.SIGTERM, signal.default_int_handler)
        self.folder = Path(self.enter_context(TemporaryDirectory()))
        self.commands = commands()
        prepare_forks()
        self.values = {"folder": str(self.folder)}
        self.steps = {}
        self._numbers = count()

    def command_of(self, line):
        return max((name for name in self.commands if f"{line} ".startswith(f"{name} ")), key=len)

    def has(self, line):
        """Whether this version has the command and the flags of a line."""
        command = self.command_of(line)
        words = shlex.split(line.removeprefix(command), comments=True)
        is_group = any(name.startswith(f"{command} ") for name in self.commands)
        flags = {word for word in words if word.startswith("--")}
        return not is_group and flags <= self.commands[command].keys()

    def start(self, line, **variables):
        assert line not in self.steps, f"{line}: a comment must tell it from the earlier step"
        arguments = shlex.split(re.sub(r"\$(\w+)", lambda name: self.values[name[1]], line), comments=True)

        def main():
            sys.argv = arguments
            pkgutil.resolve_name(SCRIPTS[arguments[0]])()

        self.steps[line] = self._fork(line, main, variables)
        return self.steps[line]

    def __call__(self, line, **variables):
        """Run a line to its end, if this version has its command and flags."""
        return self.start(line, **variables).wait() if self.has(line) else None

    def program(self, function, *arguments):
        """Start an async function as a program."""
        return self._fork(function.__name__, lambda: asyncio.run(function(*arguments)), {})

    def _fork(self, name, main, variables):
        process = Process(name, main, variables, self.folder / str(next(self._numbers)))
        self.callback(process.stop, signal.SIGKILL)
        return process

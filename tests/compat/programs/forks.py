"""Import some code once, and fork each process that needs it. See forked.py.

The arguments are what to import, and the descriptor of a listening socket. Each connection asks for one process, with
`ask_for_fork` of startup/fork_requests.py. It gets a line with the process id, and later one with the exit code. This
program ends with its stdin.

It cannot use tests/support/processes/fork_server.py, because it runs in a release's folder, where `tests` is that
release's package.
"""

import fcntl
import gc
import importlib
import json
import os
import pkgutil
import runpy
import select
import socket
import sys
from contextlib import suppress
from pathlib import Path

MOST_DESCRIPTORS = 16
LIBRARIES = (
    "anyio._backends._asyncio",
    "click",
    "httpcore",
    "httpx",
    "msgspec",
    "pymysql",
    "sqlalchemy.dialects.mysql",
    "sqlalchemy.ext.asyncio",
    "sqlalchemy.orm",
    "structlog",
    "websockets.asyncio.client",
)
"""Celery and Django are missing on purpose, because the product asks whether a program has imported them."""


def import_libraries():
    for name in LIBRARIES:
        importlib.import_module(name)
    assert not {"orbit", "receiver"} & sys.modules.keys()


def import_commands():
    from inputs import commands, prepare_forks

    commands()
    prepare_forks()
    assert_version_of_this_folder()


def import_node():
    os.environ["ORBIT_TABLES"] = "embedded"
    for name in ("orbit.server.run.embedded_node", "alembic.command"):
        importlib.import_module(name)
    assert_version_of_this_folder()


def assert_version_of_this_folder():
    assert Path(sys.modules["orbit"].__file__).resolve().parents[1] == Path.cwd()


def serve(listener, preload):
    """Return only in a new process, with its request. The imports wait for the first request, which may never come."""
    is_loaded = False
    while listener in select.select([listener, sys.stdin], [], [])[0]:
        if not is_loaded:
            gc.disable()  # imports leave hardly any garbage
            preload()
            gc.freeze()  # or each fork's first collection would copy all memory
            gc.enable()
            is_loaded = True
        connection, _ = listener.accept()
        with connection:
            if os.fork() == 0:
                listener.close()
                return report_on_child(connection)
        reap()
    reap()
    os._exit(0)


def reap():
    """Ignoring SIGCHLD would do too, but then `time` would not count what the forks have used."""
    with suppress(ChildProcessError):
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass


def report_on_child(connection):
    """Fork again, because only a parent learns how a process has ended. Return only in the child."""
    descriptors = socket.recv_fds(connection, 1, MOST_DESCRIPTORS)[1]
    with connection.makefile("rb") as lines:
        request = json.loads(lines.readline())
    if (pid := os.fork()) == 0:
        return request, descriptors
    try:
        for descriptor in descriptors:
            os.close(descriptor)
        connection.sendall(b"%d\n" % pid)
        connection.sendall(b"%d\n" % os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
    finally:
        os._exit(0)


def renumber(descriptors, numbers):
    """Move the descriptors out of the way first, because one may have the number that another is to get."""
    moved = [fcntl.fcntl(descriptor, fcntl.F_DUPFD, max(numbers) + 1) for descriptor in descriptors]
    for descriptor in descriptors:
        os.close(descriptor)
    for descriptor, number in zip(moved, numbers, strict=True):
        os.dup2(descriptor, number)
        os.close(descriptor)


def run(arguments, variables, folder):
    """Do what `python ARGUMENTS` does after its start. Instead of a file, they can name a console script."""
    own_path = [sys.path[0], *os.environ["PYTHONPATH"].split(os.pathsep)]
    sys.path[:] = [*variables["PYTHONPATH"].split(os.pathsep), *(entry for entry in sys.path if entry not in own_path)]
    os.chdir(folder)
    os.environ.clear()
    os.environ.update(variables)
    match arguments:
        case ["-P", "-m", module, *rest]:
            sys.argv = [module, *rest]
            runpy.run_module(module, run_name="__main__", alter_sys=True)
        case ["-m", module, *rest]:
            sys.argv = [module, *rest]
            sys.path.insert(0, folder)
            runpy.run_module(module, run_name="__main__", alter_sys=True)
        case ["-c", code, *rest]:
            sys.argv = ["-c", *rest]
            sys.path.insert(0, folder)
            exec(code, {"__name__": "__main__"})
        case [file, *_] if file.endswith(".py"):
            sys.argv = arguments
            sys.path.insert(0, str(Path(file).resolve().parent))
            runpy.run_path(file, run_name="__main__")
        case [script, *_]:
            sys.argv = arguments
            pkgutil.resolve_name(sys.modules["inputs"].SCRIPTS[script])()


def main():
    preload = {"libraries": import_libraries, "commands": import_commands, "node": import_node}[sys.argv[1]]
    request, descriptors = serve(socket.socket(fileno=int(sys.argv[2])), preload)
    renumber(descriptors, request.pop("numbers"))
    run(**request)


main()

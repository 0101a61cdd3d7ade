"""Import the commands of the version in the current folder once, and fork each that is asked for. See `Forked`.

Stdin is a socket. Each request on it brings four descriptors: the command's streams, and a socket for the rest.
"""

import json
import os
import pkgutil
import socket
import sys
from pathlib import Path

from inputs import SCRIPTS, commands, prepare_forks

import orbit


def become_command(requests):
    """Return only in a new process, with the command's streams, variables and arguments."""
    children = []
    while descriptors := socket.recv_fds(requests, 1, 4)[1]:
        if (pid := os.fork()) == 0:
            return report_on_child(*descriptors)
        children.append(pid)
        for one in descriptors:
            os.close(one)
    for pid in children:
        os.waitpid(pid, 0)
    raise SystemExit


def report_on_child(control, *streams):
    """Fork the command, and tell the test its process id and its exit code. Return only in the command."""
    with os.fdopen(control, "r+b", buffering=0) as test:
        sys.argv, variables = json.loads(test.readline())
        pid = os.fork()
        for number, stream in enumerate(streams):
            if pid == 0:
                os.dup2(stream, number)
            os.close(stream)
        if pid:
            test.write(b"%d\n" % pid)
            test.write(b"%d\n" % os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
            os._exit(0)
    os.environ.clear()
    os.environ.update(variables)
    sys.path[:1] = variables["PYTHONPATH"].split(os.pathsep)  # instead of this file's folder


assert Path(orbit.__file__).resolve().parents[1] == Path.cwd()
commands()
prepare_forks()
with socket.socket(fileno=os.dup(0)) as requests:
    become_command(requests)
pkgutil.resolve_name(SCRIPTS[sys.argv[0]])()

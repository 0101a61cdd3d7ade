"""Run one command after the other in this process. A fork for each would double the time of a history.

Its stdin is a socket. A request is a line of JSON, and the answer is a line with the exit code.
"""

import json
import os
import socket
import sys
from pathlib import Path

from orbit.cli.main import main as orbit
from orbit.launch import _code_of
from orbit.runtime import logs
from orbit.server.run.admin import main as orbit_admin
from receiver.cli import main as receiver
from tests.support.operator.inside.calls import main as call

_PROGRAMS = {"orbit": orbit, "orbit-admin": orbit_admin, "receiver": receiver, "call": call}


def _run(arguments, env, log):
    os.environ.clear()
    os.environ.update(env)
    sys.argv = arguments
    with Path(log).open("a") as output:
        for stream in (sys.stdout, sys.stderr):
            os.dup2(output.fileno(), stream.fileno())
    code = _code_of(_PROGRAMS[arguments[0]])
    sys.stdout.flush()
    sys.stderr.flush()
    return code


if __name__ == "__main__":
    logs.background_stderr = lambda: None  # its thread could write a line after the command's end
    link = socket.socket(fileno=os.dup(0))
    for request in link.makefile():
        link.sendall(b"%d\n" % _run(**json.loads(request)))

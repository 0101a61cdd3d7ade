"""Ask programs/forks.py for a process. This module imports little, because each embedded node loads it."""

import json
import socket


def ask_for_fork(address, arguments, variables, folder, descriptors):
    """Return a file that has a line with the process id, and later one with the exit code.

    `descriptors` maps each number in the new process to a descriptor of this one.
    """
    request = {"arguments": arguments, "variables": variables, "folder": folder, "numbers": list(descriptors)}
    with socket.socket(socket.AF_UNIX) as connection:
        connection.connect(address)
        socket.send_fds(connection, [b"."], list(descriptors.values()))
        connection.sendall(json.dumps(request, default=str).encode() + b"\n")
        # Without a buffer, so that `select` knows whether the exit code has come.
        return connection.makefile("rb", buffering=0)

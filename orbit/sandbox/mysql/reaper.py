"""Remove the containers of a process after it has ended, even if it was killed: `python -P reaper.py LABEL=VALUE`.

testcontainers leaves this to Ryuk, which is often turned off because it needs the engine's socket in a container. Then
this program takes its place. It waits for the end of its stdin, which the system closes when the owner ends.
"""

from __future__ import annotations

import atexit
import os
import signal
import subprocess
import sys
from contextlib import closing, suppress
from functools import cache

_ENGINE_TIMEOUT_S = 20


@cache
def start() -> None:
    """Start the reaper of this process, unless Ryuk is on. Call it before a container is created."""
    # Imported here because these are slow, and only in the sandbox extra.
    from testcontainers.core.config import testcontainers_config
    from testcontainers.core.labels import LABEL_SESSION_ID, SESSION_ID

    if not testcontainers_config.ryuk_disabled:
        return
    process = subprocess.Popen(  # noqa: S603 - the sandbox's own command
        [sys.executable, "-P", __file__, f"{LABEL_SESSION_ID}={SESSION_ID}"],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        start_new_session=True,
    )
    atexit.register(_finish, process, os.getpid())
    assert process.stdout is not None, "it is a pipe"
    process.stdout.readline()  # from now on, it survives SIGTERM


def _finish(process: subprocess.Popen[bytes], owner: int) -> None:
    # A fork of the owner inherits both this handler and the pipe. The reaper then waits for the last of them.
    if os.getpid() == owner:
        with suppress(subprocess.TimeoutExpired):
            process.communicate(timeout=_ENGINE_TIMEOUT_S)


def main(label: str) -> None:
    """Wait for the owner's end, then remove the containers with this label, and their volumes."""
    signal.signal(signal.SIGTERM, signal.SIG_IGN)  # a supervisor sends it to all that the owner has left
    os.write(sys.stdout.fileno(), b"ready\n")
    sys.stdin.buffer.read()

    from docker.errors import DockerException, NotFound  # type: ignore[import-untyped]
    from testcontainers.core.docker_client import DockerClient

    try:
        with closing(DockerClient(timeout=_ENGINE_TIMEOUT_S).client) as client:
            for container in client.containers.list(all=True, sparse=True, filters={"label": label}):
                with suppress(NotFound):
                    container.remove(force=True, v=True)
    except (DockerException, OSError) as error:
        sys.exit(f"sandbox: containers with the label {label} may be left ({type(error).__name__})")


if __name__ == "__main__":
    main(sys.argv[1])

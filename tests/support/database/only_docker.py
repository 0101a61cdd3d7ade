"""`python -m tests.support.database.only_docker COMMAND` runs a command as a user who has only Docker for MySQL.

That user is not root, has an empty home and no network, and must be able to read the current folder and the command.
The run fails if the command starts no container, or leaves one behind.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
import time
from pathlib import Path

from tests.support.database.docker_engine import USER_ID, Engine, docker_engine
from tests.support.database.docker_images import add_mysql

_HIDDEN = re.compile(r"apt.*|dpkg.*|conda|(micro)?mamba|mysql.*|mariadb.*|python.*")


def run(engine: Engine, command: list[str]) -> int:
    """Run the command as that user, and return its exit status."""
    home = _add_user(engine)
    environ = {
        **engine.environ,
        "HOME": home,
        "LANG": "C.UTF-8",
        "PATH": f"{Path(sys.executable).parent}:{_other_programs(engine)}",
        # The checkout is not this user's.
        "ORBIT_SANDBOX_CACHE": home / "sandbox",
        "HYPOTHESIS_STORAGE_DIRECTORY": home / "hypothesis",
        "PYTHONPYCACHEPREFIX": home / "bytecode",
    }
    as_user = ["setpriv", f"--reuid={USER_ID}", f"--regid={USER_ID}", "--clear-groups"]
    with_environ = ["env", "--ignore-environment", *(f"{name}={value}" for name, value in environ.items())]
    return subprocess.run([*engine.inside(Path.cwd()), *as_user, *with_environ, *command], check=False).returncode


def _add_user(engine: Engine) -> Path:
    """Create an account that exists only in the engine's namespaces, and return its home."""
    home, accounts = engine.folder / "home", engine.folder / "passwd"
    home.mkdir()
    os.chown(home, USER_ID, USER_ID)
    accounts.write_text(f"root:x:0:0::/root:/bin/sh\nnewcomer:x:{USER_ID}:{USER_ID}::{home}:/bin/sh\n")
    engine.run("mount", "--bind", accounts, "/etc/passwd")
    engine.run("mount", "-t", "tmpfs", "tmpfs", "/dev/shm")  # what the user leaves there ends with the engine
    return home


def _other_programs(engine: Engine) -> Path:
    """Return a folder with the system's programs, except Python and those that lead to a MySQL."""
    folder = engine.folder / "bin"
    folder.mkdir()
    for program in Path("/usr/bin").iterdir():
        if not _HIDDEN.fullmatch(program.name):
            (folder / program.name).symlink_to(program)
    return folder


def main() -> None:
    with docker_engine() as engine:
        add_mysql(engine)
        if status := run(engine, sys.argv[1:]):
            sys.exit(status)
        if not engine.run("docker", "events", "--since=1", f"--until={time.time()}", "--filter=type=container"):
            sys.exit("the command has started no container")
        if leftovers := engine.leftovers():
            sys.exit(f"the command has left containers or volumes: {' '.join(leftovers)}")


if __name__ == "__main__":
    main()

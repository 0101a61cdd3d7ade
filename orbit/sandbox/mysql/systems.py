"""Which operating system this is, and the one command that gets it a MySQL."""

from __future__ import annotations

import platform
import sys
from collections.abc import Sequence

_JOIN = 'sudo usermod -aG docker "$USER" && newgrp docker'
_START = f"sudo systemctl start docker && {_JOIN}"
# Each gives MySQL 8.4. The distributions' own packages are often MariaDB.
_COMMANDS = {
    "darwin": "brew install mysql@8.4 && brew link --force mysql@8.4",
    "debian": f"sudo apt-get install docker.io && {_JOIN}",
    "fedora": f"sudo dnf install moby-engine && {_START}",
    "rhel": "sudo dnf install epel-release && sudo dnf install conda",
    "arch": f"sudo pacman -S docker && {_START}",
    "suse": f"sudo zypper install docker && {_START}",
}
_ANYWHERE = "export ORBIT_SANDBOX_MYSQL_DSN=mysql://root:PASSWORD@HOST:3306  # a MySQL 8.4 for tests"


def system_names() -> tuple[str, ...]:
    """Return the name of this system, then of those that it derives from (os-release(5))."""
    try:
        release = platform.freedesktop_os_release()
    except OSError:
        return (sys.platform,)
    return (release["ID"], *release.get("ID_LIKE", "").split())


def helpful_command(names: Sequence[str]) -> str:
    """Return the shell command after which a system with these names has a way to MySQL."""
    return next((_COMMANDS[name] for name in names if name in _COMMANDS), _ANYWHERE)

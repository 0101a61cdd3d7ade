"""Stand-ins for the official images `mysql:8.4` and `python:3.14-slim`, for an engine that cannot pull.

Each is a minimal Debian with conda-forge's programs in /opt/conda. Its parts are kept in the sandbox's cache.
"""

from __future__ import annotations

import hashlib
import os
import re
import shutil
import subprocess
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING

from orbit.sandbox.mysql import conda, debian
from orbit.sandbox.mysql.cache import Cache, cache_root
from tests.support.checkout import ROOT

if TYPE_CHECKING:
    from collections.abc import Callable

    from tests.support.database.docker_engine import Engine

_PATH = "ENV PATH=/opt/conda/bin:/usr/sbin:/usr/bin:/sbin:/bin"
# As in the official image, all else has MySQL's defaults: the X plugin is on, and GTIDs are off.
_MY_CNF = """\
[mysqld]
basedir=/opt/conda
lc-messages-dir=/opt/conda/share/mysql
datadir=/var/lib/mysql
socket=/var/run/mysqld/mysqld.sock
pid-file=/var/run/mysqld/mysqld.pid
secure-file-priv=/var/lib/mysql-files
skip-name-resolve
# conda-forge compiles other defaults in.
character-set-server=utf8mb4
collation-server=utf8mb4_0900_ai_ci
[client]
socket=/var/run/mysqld/mysqld.sock
"""


def add_mysql(engine: Engine) -> None:
    """Give the engine `mysql:8.4`."""
    folders = {"opt/conda": conda_packages("mysql-server=8.4", "mysql-client=8.4")}
    files = {"etc/my.cnf": _MY_CNF, "entrypoint.sh": Path(__file__).with_name("mysql_entrypoint.sh").read_text()}
    settings = ['ENTRYPOINT ["bash", "/entrypoint.sh"]', 'CMD ["mysqld"]', "VOLUME /var/lib/mysql", "EXPOSE 3306 33060"]
    _import(engine, "mysql:8.4", folders, files, settings)


def add_python(engine: Engine) -> None:
    """Give the engine `python:3.14-slim`. It has no compiler either, and a folder of wheels in place of an index."""
    python = conda_packages("python=3.14", "pip")
    folders = {"opt/conda": python, "wheels": _wheels(python / "bin/python")}
    files = {"etc/pip.conf": "[global]\nno-index = true\nfind-links = /wheels\n"}
    _import(engine, "python:3.14-slim", folders, files, ['CMD ["python3"]'])


def conda_packages(*packages: str) -> Path:
    """Return a folder in which these packages of conda-forge are installed."""

    def install(folder: Path) -> None:
        options = ["--yes", "--quiet", "--override-channels", "--channel=conda-forge", f"--prefix={folder}"]
        unlisted = {"CONDA_REGISTER_ENVS": "false", "MAMBA_REGISTER_ENVS": "false"}
        subprocess.run([conda.client(os.environ), "create", *options, *packages], env=os.environ | unlisted, check=True)

    return _kept("-".join(packages).replace("=", "-"), install)


def _kept(name: str, make: Callable[[Path], None]) -> Path:
    return Cache(cache_root(os.environ)).keep(f"programs/docker-{name}", lambda new: make(new / "content")) / "content"


def _bootstrap(archive: Path) -> None:
    facts = debian.read_facts(os.environ)
    mirror = facts.mirrors[:1] if facts.archive == debian.DEBIAN else ()
    options = ["--quiet", "--variant=minbase", "--format=tar", "--include=netbase,tzdata"]
    subprocess.run(["unshare", "--mount", "mmdebstrap", *options, "bookworm", archive, *mirror], check=True)


def _wheels(python: Path) -> Path:
    """Return a folder with the locked wheels that building and installing the server needs."""
    pins = "\n".join(re.findall(r"^(\S+==.*?) \\$", (ROOT / "requirements.lock").read_text(), re.MULTILINE))

    def download(folder: Path) -> None:
        constraints = folder.with_name("constraints.txt")
        constraints.write_text(pins)
        options = ["--quiet", "--only-binary=:all:", f"--constraint={constraints}", f"--dest={folder}"]
        subprocess.run([python, "-m", "pip", "download", *options, "hatchling", f"{ROOT}[server]"], check=True)

    return _kept(f"wheels-{hashlib.sha256(pins.encode()).hexdigest()[:8]}", download)


def _import(engine: Engine, name: str, folders: dict[str, Path], files: dict[str, str], settings: list[str]) -> None:
    with tempfile.TemporaryDirectory() as work:
        archive = shutil.copy(_kept("debian", _bootstrap), Path(work, "image.tar"))
        append = ["tar", "--append", f"--file={archive}", "--mode=a+rX"]
        for path, source in folders.items():
            # With S, the targets of symbolic links stay as they are.
            subprocess.run([*append, f"--directory={source}", rf"--transform=s,^\.,./{path},S", "."], check=True)
        for path, text in files.items():
            Path(work, path).parent.mkdir(exist_ok=True)
            Path(work, path).write_text(text)
        subprocess.run([*append, f"--directory={work}", *files], check=True)
        engine.run("docker", "import", *(f"--change={setting}" for setting in (_PATH, *settings)), archive, name)

"""Way 5: conda-forge's MySQL, installed into the sandbox's folder by a conda client of this machine."""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Callable, Mapping
from pathlib import Path

from orbit.sandbox.errors import SandboxError
from orbit.sandbox.mysql.debian import DOWNLOAD_DEADLINE_S
from orbit.sandbox.processes.child import end, spawn, tail


def folder_name(version: str) -> str:
    """Return the name of this version's folder in the cache."""
    return f"programs/conda-{version}"


def client(environ: Mapping[str, str]) -> str:
    """Return the path of a conda client. Raises SandboxError if there is none."""
    # Often the command is only a function of the user's shell, whose set-up exports the program's path.
    for name in ("micromamba", "mamba", environ.get("MAMBA_EXE"), "conda", environ.get("CONDA_EXE")):
        if name and (found := shutil.which(name, path=environ.get("PATH", os.defpath))):
            return found
    raise SandboxError("micromamba, mamba and conda not found")


def install(folder: Path, version: str, environ: Mapping[str, str], on_progress: Callable[[str], None]) -> None:
    """Fill an empty folder with MySQL and its libraries. Raises SandboxError if that fails."""
    conda = client(environ)
    package = f"mysql-server={version}"
    on_progress(f"downloading {package} from conda-forge (200 MB on disk, only once)")
    log, downloads = folder / "install.log", folder / "downloads"
    # Leave the user's package cache and list of environments as they are.
    private = {"CONDA_PKGS_DIRS": str(downloads), "CONDA_REGISTER_ENVS": "false", "MAMBA_REGISTER_ENVS": "false"}
    options = ("--yes", "--quiet", "--override-channels", "--channel", "conda-forge")
    with log.open("wb") as output:
        process = spawn(
            [conda, "create", *options, "--prefix", folder / "env", package],
            environ={**environ, **private},
            stdout=output,
            stderr=output,
        )
    try:
        if status := process.wait(DOWNLOAD_DEADLINE_S):
            raise SandboxError(f"{conda} ended with {status}: {tail(log, lines=5)}")
    except subprocess.TimeoutExpired as error:
        raise SandboxError(f"{conda} did not end in {DOWNLOAD_DEADLINE_S:.0f} s") from error
    finally:
        end(process)
    shutil.rmtree(downloads, ignore_errors=True)


def program(root: Path) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Return the command and the options of the mysqld in `root`, which was renamed after the installation."""
    base = root / "env"
    options = (f"--basedir={base}", f"--lc-messages-dir={base / 'share/mysql'}", f"--plugin-dir={base / 'lib/plugin'}")
    return (str(base / "bin/mysqld"),), options

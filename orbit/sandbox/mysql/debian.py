"""Way 4: Debian's package mysql-server-core with all its libraries, in a folder of this project.

Stable Debian has only MariaDB, but the unstable suite has MySQL. apt downloads it with its own sources, lists and
cache and an empty dpkg status, so it neither reads nor changes the system's packages and needs no root. It checks the
signatures with Debian's archive keyring, and uses the mirror that is already configured on this machine. The program
runs with the dynamic loader from the same folder, because its libraries are newer than those of the machine.

Ubuntu has the same package, but up to 24.04 only as MySQL 8.0. There it comes from a newer release on Ubuntu's mirror.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from orbit.sandbox.errors import SandboxError
from orbit.sandbox.mysql.systems import system_names

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from orbit.sandbox.mysql.cache import Cache

FOLDER = "programs/debian"
PACKAGE = "mysql-server-core"
DOWNLOAD_DEADLINE_S = 900.0
_KEYRING_FOLDER = Path("/usr/share/keyrings")
_UPDATE_URI = re.compile(r"'([a-z+]+://[^']+?)/dists/[^']+/InRelease'")
_INDEX_FORMAT = "$(SITE)|$(ORIGIN)|$(LABEL)"


@dataclass(frozen=True, slots=True)
class Archive:
    """A distribution's archive, with a suite that has MySQL 8.4 or newer."""

    origin: str
    suite: str
    components: str
    keyring_package: str
    mirror_paths: tuple[str, ...]


DEBIAN = Archive("Debian", "sid", "main", "debian-archive-keyring", ("/debian",))
UBUNTU = Archive("Ubuntu", "resolute", "main universe", "ubuntu-keyring", ("/ubuntu", "/ubuntu-ports"))


@dataclass(frozen=True, slots=True)
class AptFacts:
    """What downloading MySQL needs from the machine. `mirrors` has the order in which to try them."""

    missing_programs: tuple[str, ...]
    keyring: Path | None
    architecture: str
    mirrors: tuple[str, ...]
    archive: Archive = DEBIAN

    def obstacle(self) -> str | None:
        """Why this way cannot work here, or None if it can be tried."""
        if self.missing_programs:
            return f"{' and '.join(self.missing_programs)} not found: not a Debian machine"
        if self.keyring is None:
            name, package = self.archive.origin.lower(), self.archive.keyring_package
            return f"no {name}-archive-keyring.gpg in {_KEYRING_FOLDER}; the package {package} has it"
        if not self.mirrors:
            return f"apt on this machine has no {self.archive.origin} mirror configured"
        return None


def read_facts(environ: Mapping[str, str]) -> AptFacts:
    """Read the machine's apt configuration. Downloads nothing."""
    places = environ.get("PATH", os.defpath)
    missing = tuple(name for name in ("apt-get", "dpkg", "dpkg-deb") if shutil.which(name, path=places) is None)
    if missing:
        return AptFacts(missing, None, "", ())
    archive = UBUNTU if "ubuntu" in system_names() else DEBIAN
    # Newer releases use the name .pgp.
    keyrings = (_KEYRING_FOLDER / f"{archive.origin.lower()}-archive-keyring.{kind}" for kind in ("pgp", "gpg"))
    keyring = next((path for path in keyrings if path.is_file()), None)
    mirrors = pick_mirrors(
        _output(["apt-get", "indextargets", "--format", _INDEX_FORMAT]),
        _output(["apt-get", "--print-uris", "update"]),
        archive,
    )
    return AptFacts((), keyring, _output(["dpkg", "--print-architecture"]).strip(), mirrors, archive)


def pick_mirrors(index_targets: str, update_uris: str, archive: Archive = DEBIAN) -> tuple[str, ...]:
    """Return the machine's mirrors of this archive, best first, without duplicates.

    `index_targets` has lines `site|origin|label` for apt's downloaded indexes. It is empty if `apt-get update` never
    ran, as in a new container. `update_uris` is the output of `apt-get --print-uris update`. It always has content, but
    no origin. A mirror is then recognised by the end of its path.
    """
    known = [line.split("|") for line in index_targets.splitlines() if line.count("|") == 2]
    sites = [site for site, origin, label in known if origin == label == archive.origin]
    sites += [site for site in _UPDATE_URI.findall(update_uris) if site.endswith(archive.mirror_paths)]
    return tuple(dict.fromkeys(site.rstrip("/") for site in sites))


def fetch(cache: Cache, environ: Mapping[str, str], on_progress: Callable[[str], None]) -> Path:
    """Return the folder with the program, after downloading it if necessary. Raises SandboxError if that fails."""
    return cache.keep(FOLDER, lambda folder: install(folder, read_facts(environ), on_progress))


def install(
    folder: Path, facts: AptFacts, on_progress: Callable[[str], None], *, package: str = PACKAGE, size: str = "60 MB"
) -> None:
    """Fill an empty folder with a package and its libraries. Raises SandboxError if no mirror has them."""
    obstacle = facts.obstacle()
    if obstacle is not None or facts.keyring is None:
        raise SandboxError(obstacle or "no keyring")
    on_progress(f"downloading {package} from {facts.archive.origin} {facts.archive.suite} (about {size}, only once)")
    failures = []
    for mirror in facts.mirrors:
        work = folder / "apt"
        try:
            packages = _download(work, mirror, facts, package)
            on_progress(f"unpacking {len(packages)} packages")
            for archive in packages:
                _run(["dpkg-deb", "--extract", archive, folder])
        except SandboxError as error:
            failures.append(str(error))
        else:
            return
        finally:
            shutil.rmtree(work, ignore_errors=True)
    raise SandboxError("; ".join(failures))


def _download(work: Path, mirror: str, facts: AptFacts, package: str) -> list[Path]:
    for part in ("lists/partial", "cache/archives/partial", "state"):
        (work / part).mkdir(parents=True)
    (work / "status").touch()
    source = f"{mirror} {facts.archive.suite} {facts.archive.components}"
    (work / "sources.list").write_text(f"deb [arch={facts.architecture} signed-by={facts.keyring}] {source}\n")
    (work / "apt.conf").write_text(apt_configuration(work, facts.architecture))
    # apt reads this file after the machine's configuration. Proxies stay, and the settings that it clears are removed.
    apt = ["apt-get", f"--config-file={work / 'apt.conf'}", "--quiet", "--quiet"]
    _run([*apt, "update"])
    _run([*apt, "install", "--yes", "--download-only", "--no-install-recommends", package])
    packages = sorted((work / "cache/archives").glob("*.deb"))
    if not packages:
        raise SandboxError(f"apt downloaded nothing for {package}")
    return packages


def apt_configuration(work: Path, architecture: str) -> str:
    """Return a configuration with which apt only uses files in `work`, in the format of apt.conf(5)."""
    return f"""\
#clear APT::Architectures;
#clear APT::Update::Post-Invoke;
#clear APT::Update::Post-Invoke-Success;
#clear DPkg::Post-Invoke;
#clear DPkg::Pre-Install-Pkgs;
APT::Architecture "{architecture}";
APT::Architectures {{ "{architecture}"; }};
APT::Sandbox::User "root";
Acquire::Languages "none";
APT::Update::Error-Mode "any";
Acquire::Retries "3";
Dir::Etc::sourcelist "{work}/sources.list";
Dir::Etc::sourceparts "/dev/null";
Dir::Etc::preferences "/dev/null";
Dir::Etc::preferencesparts "/dev/null";
Dir::State "{work}/state";
Dir::State::lists "{work}/lists";
Dir::State::status "{work}/status";
Dir::Cache "{work}/cache";
Dir::Cache::archives "{work}/cache/archives";
Dir::Log "{work}/state";
"""


def program(root: Path) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Return how to run the mysqld in `root`: the command with its loader, and the options for its files."""
    share = root / "usr/share/mysql"
    options = (
        f"--basedir={root / 'usr'}",
        f"--lc-messages-dir={share}",
        f"--character-sets-dir={share / 'charsets'}",
        f"--plugin-dir={root / 'usr/lib/mysql/plugin'}",
    )
    return with_loader(root, "usr/sbin/mysqld"), options


def with_loader(root: Path, path: str) -> tuple[str, ...]:
    """Return the command that runs the program at `path` in `root` with the libraries there.

    The loader is in the folder for the machine's architecture (x86_64-linux-gnu, aarch64-linux-gnu, ...).
    """
    loaders = sorted(root.glob("usr/lib/*-linux-gnu*/ld-linux*.so.*")) or sorted(
        root.glob("lib/*-linux-gnu*/ld-linux*.so.*")
    )
    if len(loaders) != 1:
        raise SandboxError(f"{len(loaders)} dynamic loaders in {root}, expected one")
    triplet = loaders[0].parent.name
    # The loader replaces $ORIGIN by the program's folder, after it has split the list at each colon and semicolon. So
    # these may be in the folder's name (ld.so(8)).
    libraries = f"$ORIGIN/../lib/{triplet}:$ORIGIN/../../lib/{triplet}"
    return str(loaders[0]), "--library-path", libraries, str(root / path)


def _output(command: Sequence[str]) -> str:
    """Return the output of an apt command, or an empty text if it fails."""
    answer = subprocess.run(  # noqa: S603 - the sandbox's own command
        command, capture_output=True, text=True, check=False, timeout=60, stdin=subprocess.DEVNULL
    )
    return answer.stdout if answer.returncode == 0 else ""


def _run(command: Sequence[str | Path]) -> None:
    try:
        answer = subprocess.run(  # noqa: S603 - the sandbox's own command
            command, capture_output=True, text=True, check=False,
            timeout=DOWNLOAD_DEADLINE_S, stdin=subprocess.DEVNULL,
        )  # fmt: skip
    except subprocess.TimeoutExpired as error:
        raise SandboxError(f"{command[0]} did not end in {DOWNLOAD_DEADLINE_S:.0f} s") from error
    if answer.returncode != 0:
        words = [line for line in answer.stderr.splitlines() if line.startswith(("E:", "W:", "Err"))]
        raise SandboxError(f"{command[0]} failed: {' '.join(words[:3]) or answer.returncode}")

"""The releases, and how to run the code of each.

The working tree must open the data of all of them. Only the newest one's programs must work, and run beside it.
"""

import functools
import os
import shutil
import subprocess
import sys
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.compat.forked import Forked, start_forks


@dataclass(frozen=True)
class Stores:
    """The formats of a release's tables, and the window that it gives the subscription of `receiver init`."""

    platform: str
    receiver: int
    window: int | None


# The oldest comes first.
RELEASES = {
    "a225e8d": Stores(platform="0016", receiver=1, window=None),
    "a9db0ec": Stores(platform="0027", receiver=2, window=64),
    "52492b9": Stores(platform="0036", receiver=3, window=1000),
    "88e6cd44": Stores(platform="0041", receiver=4, window=1000),
    "5107209d": Stores(platform="0043", receiver=5, window=1000),
    "42c83482": Stores(platform="0043", receiver=5, window=1000),
    "63de22ce": Stores(platform="0044", receiver=8, window=1000),
    "f4855225": Stores(platform="0047", receiver=12, window=1000),
    "15a7c2ee": Stores(platform="0047", receiver=13, window=1000),
    "2e6f1b38": Stores(platform="0047", receiver=14, window=1000),
    "7c9d5861": Stores(platform="0047", receiver=14, window=1000),
    "acdf19e7": Stores(platform="0047", receiver=15, window=1000),
    "da2939c4": Stores(platform="0047", receiver=15, window=1000),
    "57f6a9e3": Stores(platform="0048", receiver=15, window=1000),
    "979b26d9": Stores(platform="0055", receiver=17, window=1000),
}
OLDEST, *_, NEWEST = RELEASES
FIRST_WITH_REPLAY = "52492b9"
FIRST_WITH_DISCARDS = "88e6cd44"
FIRST_WITH_APP = "5107209d"
FIRST_WITH_CELERY = "42c83482"
FIRST_EMBEDDED = "63de22ce"
FIRST_WITH_FLOWS = FIRST_WITH_BUTTONS = "f4855225"
FIRST_WITH_ONCE = "15a7c2ee"
FIRST_WITH_MESSAGES = "2e6f1b38"
FIRST_WITH_WEBHOOKS = "7c9d5861"
FIRST_WITH_SETTINGS = "acdf19e7"
FIRST_WITH_CLOSING = "da2939c4"
FIRST_WITH_REOPENING = "57f6a9e3"
FIRST_WITH_REBUILDS = FIRST_WITH_KEPT_KEYS = FIRST_WITH_REPORTS = FIRST_WITH_RETRIES_TABLE = "979b26d9"

SCRIPTS = ("orbit", "orbit-admin", "receiver")
PROGRAMS = Path(__file__).parent / "programs"
STARTUP = Path(__file__).parent / "startup"


def since(first):
    names = list(RELEASES)
    return names[names.index(first) :]


def for_data(first):
    """Return the parameters for a check of what the releases since `first` store. `.ci/run` only takes the newest."""
    return [pytest.param(name, marks=() if name == NEWEST else pytest.mark.long) for name in since(first)]


@dataclass(frozen=True)
class Tree:
    """One version of the source. Its processes import it instead of the installed one."""

    root: Path
    python: Path = Path(sys.executable)

    @contextmanager
    def start(self, environ, program, *arguments, folder=None, forked=True, with_errors=False):
        """Start a console script, or Python with a file, `-m` or `-c`. End it with the context.

        A script is forked from a process that has imported this version's commands. A user's program is forked from one
        that has only imported libraries, so of the product it has only what it imports itself. If it is not `forked`,
        that also holds for the libraries. `with_errors` adds stderr to stdout.
        """
        command, variables = [program, *arguments], self._variables(environ)
        folder = folder or self.root
        if forked:
            address = _forks(self, "commands") if program in SCRIPTS else _forks_with_libraries(self.python)
            process = Forked(address, command, variables, folder, with_errors=with_errors)
        else:
            process = subprocess.Popen(
                [self.python, *command],
                cwd=folder,
                env=variables,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT if with_errors else None,
                text=True,
            )
        with process:
            try:
                yield process
            finally:
                process.terminate()
                try:
                    process.wait(30)
                finally:
                    process.kill()

    def run(self, environ, *command, **options):
        with self.start(environ, *command, **options) as process:
            output, _ = process.communicate(timeout=240)
        assert process.returncode == 0, f"{command} of {self.root.name} failed: {output}"
        return output

    def attempt(self, environ, *command):
        """Run a command that may fail. Return its exit code, and both its streams as one."""
        with self.start(environ, *command, with_errors=True) as process:
            output, _ = process.communicate(timeout=240)
        return process.returncode, output

    @contextmanager
    def node(self, environ):
        """Run a node, and yield the environment of its clients."""
        with self.start(environ, "orbit", "serve", "--listen", "127.0.0.1:0") as process:
            name, _, url = process.stdout.readline().strip().partition("=")
            assert name == "orbit_listening", f"the node of {self.root.name} did not start"
            yield environ | {"ORBIT_URL": url}

    def _variables(self, environ):
        path = os.pathsep.join(filter(None, [str(self.root), environ.get("PYTHONPATH"), str(STARTUP)]))
        nodes = {"COMPAT_NODE_FORKS": _forks(self, "node"), "COMPAT_NODE_ROOT": str(self.root)}
        return _inherited() | environ | nodes | {"PYTHONPATH": path}


def _inherited():
    variables = {name: value for name, value in os.environ.items() if not name.startswith(("ORBIT_", "RECEIVER_"))}
    # Without bytecode, every process would compile the release again.
    variables.pop("PYTHONDONTWRITEBYTECODE", None)
    return variables


@functools.cache
def _forks(tree, preload):
    return start_forks(tree.python, preload, tree.root, _inherited() | {"PYTHONPATH": str(tree.root)})


@functools.cache
def _forks_with_libraries(python):
    return start_forks(python, "libraries", PROGRAMS, _inherited() | {"PYTHONPATH": str(PROGRAMS)})


TODAY = Tree(Path(__file__).parents[2])


def changed_copy(folder, *changes):
    """Return a copy of today's code. Each change is a file, a text that it has once, and what replaces this text."""
    for package in ("orbit", "receiver"):
        shutil.copytree(TODAY.root / package, folder / package)
    for name in ("pyproject.toml", "schema.sql"):
        shutil.copy(TODAY.root / name, folder)
    for name, old, new in changes:
        text = (folder / name).read_text()
        assert text.count(old) == 1, f"{name} no longer has this once: {old}"
        (folder / name).write_text(text.replace(old, new))
    return Tree(folder)


def extract(release, folder, repository=TODAY.root):
    archive = subprocess.run(["git", "archive", release], cwd=repository, capture_output=True, check=False)
    if archive.returncode:
        raise LookupError(
            f"release {release} is not in the git history ({archive.stderr.decode().strip()}). "
            "`make compat` needs a full clone; in a shallow one, run `git fetch --unshallow`."
        )
    subprocess.run(["tar", "-x", "-C", folder], input=archive.stdout, check=True)
    return Tree(folder)

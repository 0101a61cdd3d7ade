"""The releases that the working tree must stay compatible with, and how to run the code of each."""

import os
import shutil
import subprocess
import sys
import tomllib
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path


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
}
OLDEST, *_, NEWEST = RELEASES

PROGRAMS = Path(__file__).parent / "programs"


@dataclass(frozen=True)
class Tree:
    """One version of the source. Its processes import it instead of the installed one."""

    root: Path

    @contextmanager
    def start(self, environ, program, *arguments):
        """Start a console script or a Python file, and end it with the context."""
        scripts = tomllib.loads((self.root / "pyproject.toml").read_text())["project"]["scripts"]
        command = [program]
        if program in scripts:
            command = ["-c", "from {} import {} as main; main()".format(*scripts[program].split(":"))]
        inherited = {name: value for name, value in os.environ.items() if not name.startswith(("ORBIT_", "RECEIVER_"))}
        # Without bytecode, every process would compile the release again.
        inherited.pop("PYTHONDONTWRITEBYTECODE", None)
        path = os.pathsep.join(filter(None, [str(self.root), environ.get("PYTHONPATH")]))
        with subprocess.Popen(
            [sys.executable, *command, *arguments],
            cwd=self.root,
            env=inherited | environ | {"PYTHONPATH": path},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        ) as process:
            try:
                yield process
            finally:
                process.terminate()
                try:
                    process.wait(30)
                finally:
                    process.kill()

    def run(self, environ, *command):
        with self.start(environ, *command) as process:
            output, _ = process.communicate(timeout=240)
        assert process.returncode == 0, f"{command} of {self.root.name} failed: {output}"
        return output

    @contextmanager
    def node(self, environ):
        """Run a node, and yield the environment of its clients."""
        with self.start(environ, PROGRAMS / "node.py") as process:
            url = process.stdout.readline().strip()
            assert url, f"the node of {self.root.name} did not start"
            try:
                yield environ | {"ORBIT_URL": url}
            finally:
                process.communicate(timeout=60)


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

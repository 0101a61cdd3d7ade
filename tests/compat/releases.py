"""The releases that the working tree must stay compatible with, and how to run the code of each."""

import os
import subprocess
import sys
import tomllib
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

RELEASES = [
    "a225e8d",
    "a9db0ec",
]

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
            output, _ = process.communicate(timeout=90)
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


def extract(release, folder, repository=TODAY.root):
    archive = subprocess.run(["git", "archive", release], cwd=repository, capture_output=True, check=False)
    if archive.returncode:
        raise LookupError(
            f"release {release} is not in the git history ({archive.stderr.decode().strip()}). "
            "`make compat` needs a full clone; in a shallow one, run `git fetch --unshallow`."
        )
    subprocess.run(["tar", "-x", "-C", folder], input=archive.stdout, check=True)
    return Tree(folder)

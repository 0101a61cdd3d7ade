"""Build the project's wheel from this checkout."""

import subprocess
import sys

from tests.support.checkout import ROOT


def build_wheel(folder):
    """Return the path of the new wheel in this folder."""
    command = [sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", str(folder)]
    subprocess.run(command, cwd=ROOT, check=True, capture_output=True, timeout=60)
    (built,) = folder.glob("*.whl")
    return built

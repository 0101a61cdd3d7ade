"""Shells complete the commands of all programs, and completing `orbit` imports neither server nor sandbox."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

BIN = Path(sys.executable).parent
COMPLETE = """
eval "$({program} completion bash)"
COMP_WORDS=({program} {word}) COMP_CWORD=1
_{function}_completion {program}
echo "${{COMPREPLY[@]}}"
"""


@pytest.mark.parametrize(
    ("program", "word", "completed"),
    [
        ("orbit", "s", "schedule sub serve"),
        pytest.param("orbit-admin", "cre", "credentials", marks=pytest.mark.long),
        pytest.param("orbit-sandbox", "r", "run", marks=pytest.mark.long),
        ("receiver", "i", "init"),
    ],
)
def test_bash_completes_a_command(program: str, word: str, completed: str) -> None:
    script = COMPLETE.format(program=program, word=word, function=program.replace("-", "_"))
    done = subprocess.run(
        ["bash", "-c", script],
        env={"PATH": f"{BIN}:/usr/bin:/bin"},
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert (done.stdout, done.stderr) == (f"{completed}\n", "")


def test_a_word_of_orbit_is_completed_without_the_servers_libraries() -> None:
    code = "import sys; from orbit.cli.main import main; main(prog_name='orbit', standalone_mode=False)"
    done = subprocess.run(
        [sys.executable, "-X", "importtime", "-c", code],
        env={"_ORBIT_COMPLETE": "zsh_complete", "COMP_WORDS": "orbit s", "COMP_CWORD": "1"},
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert done.stdout.splitlines()[:2] == ["plain", "schedule"]
    assert "orbit.cli.main" in done.stderr
    assert "uvloop" not in done.stderr

"""`nox -s fuzz_guided -- --seconds N NAME`: try inputs for each parser, guided by the code that they reach.

An input that fails is kept as a file. Without atheris, `python -m tests.support.fuzz --input FILE NAME` runs it again.
"""

from __future__ import annotations

import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from hashlib import sha256
from pathlib import Path
from typing import Final

import click

from tests.support.checkout import ROOT
from tests.support.fuzz.targets import TARGETS

FOLDER: Final = ROOT / ".cache" / "fuzz"
"""Interesting inputs are kept here, so that the next run continues where this one ends."""
LONGEST_BYTES: Final = 8_192
SLOWEST_S: Final = 10


@click.command()
@click.argument("name", required=False, type=click.Choice(sorted(TARGETS)))
@click.option("--seconds", type=click.IntRange(min=1), default=60, help="The time for each parser.")
@click.option("--input", "file", type=click.Path(exists=True, dir_okay=False, path_type=Path), help="Only run this.")
def main(name: str | None, seconds: int, file: Path | None) -> None:
    """Try inputs for one parser, or for all."""
    if file is not None:
        if name is None:
            raise click.UsageError("--input needs the name of a parser")
        TARGETS[name].run(file.read_bytes())
        click.echo(f"{name}: nothing is wrong with {file}")
        return
    names = sorted(TARGETS) if name is None else [name]
    with ThreadPoolExecutor(os.cpu_count()) as pool:
        failed = sum(pool.map(lambda one: _fuzz(one, seconds), names))
    raise SystemExit(1 if failed else 0)


def _fuzz(name: str, seconds: int) -> bool:
    """Fuzz one parser in a process of its own. Return whether an input has failed."""
    known, found = FOLDER / name, FOLDER / "failed" / name
    for folder in (known, found):
        folder.mkdir(parents=True, exist_ok=True)
    for seed in TARGETS[name].seeds():
        (known / sha256(seed).hexdigest()).write_bytes(seed)
    before = set(found.iterdir())
    options = (f"-max_total_time={seconds}", f"-max_len={LONGEST_BYTES}", f"-timeout={SLOWEST_S}")
    done = subprocess.run(
        (sys.executable, "-m", "tests.support.fuzz.guided", name, *options, f"-artifact_prefix={found}/", str(known)),
        cwd=ROOT,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        errors="replace",
        check=False,
    )
    lines = done.stdout.splitlines()
    if done.returncode == 0:
        click.echo(f"{name}: {next((line for line in lines if line.startswith('Done')), 'done')}")
        return False
    new = sorted(set(found.iterdir()) - before)
    click.echo("\n".join([f"{name}: FAILED", *lines[-40:]]))
    for file in new:
        click.echo(f"to run it again: python -m tests.support.fuzz --input {file.relative_to(ROOT)} {name}")
    return True


if __name__ == "__main__":
    main()

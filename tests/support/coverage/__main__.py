"""Runs pytest with `recorder.py` in all its processes, and prints the share of each package's lines that have run.

`nox -s coverage` calls this. coverage.py says which lines are statements, and `coverage html` can show the data file.
"""

import marshal
import shutil
import subprocess
import sys
import sysconfig
from collections import Counter
from contextlib import contextmanager
from pathlib import Path

import click
from coverage import Coverage
from tabulate import tabulate

from tests.support.checkout import ROOT

# The sandbox starts these two with `python -S`, which reads no .pth file.
UNRECORDED = {ROOT / "orbit/sandbox/processes/guard.py", ROOT / "orbit/sandbox/processes/tether.py"}
SOURCES = sorted({*ROOT.glob("orbit/**/*.py"), *ROOT.glob("receiver/**/*.py")} - UNRECORDED)
RECORDING = Path(sys.prefix, "recording")
BASELINE = ROOT / ".cache/coverage"


@contextmanager
def recording():
    """Record while the block runs. Yields a dictionary that afterwards has each file's executed lines."""
    spans, size = {}, 0
    for path in SOURCES:
        spans[str(path)] = range(size, size + path.read_text().count("\n") + 2)
        size = spans[str(path)].stop
    RECORDING.mkdir(exist_ok=True)
    (RECORDING / "offsets").write_bytes(marshal.dumps({path: span.start for path, span in spans.items()}))
    (RECORDING / "lines").write_bytes(bytes(size))

    packages = Path(sysconfig.get_path("purelib"))
    shutil.copy(Path(__file__).with_name("recorder.py"), packages / "line_recorder.py")
    (start_hook := packages / "line_recorder.pth").write_text("import line_recorder\n")
    executed = {}
    try:
        yield executed
    finally:
        start_hook.unlink()
    flags = (RECORDING / "lines").read_bytes()
    for path, span in spans.items():
        executed[path] = [number for number, position in enumerate(span) if flags[position]]


def package_of(path):
    """Return a name such as `receiver.celery`. Modules directly in `receiver/` or `orbit/` count for that package."""
    return ".".join(path.relative_to(ROOT).parts[:-1][:2])


def count_statements(coverage):
    """Return each package's number of statements, and how many of them have run."""
    total, covered = Counter(), Counter()
    for path in SOURCES:
        _, statements, _, missing, _ = coverage.analysis2(str(path))
        total[package_of(path)] += len(statements)
        covered[package_of(path)] += len(statements) - len(missing)
    total["all"], covered["all"] = total.total(), covered.total()
    return total, covered


@click.command(context_settings={"ignore_unknown_options": True})
@click.option("--compare", is_flag=True, help="Show what these tests add to the last run without this option.")
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
def main(compare, arguments):
    """Run pytest with these arguments."""
    if compare and not BASELINE.exists():
        raise click.UsageError("there is nothing to compare with; first run `nox -s coverage` without arguments")
    with recording() as executed:
        exit_code = subprocess.call([sys.executable, "-m", "pytest", *arguments], cwd=ROOT)

    if compare:
        coverage = Coverage(data_file=shutil.copy(BASELINE, BASELINE.with_name("coverage-compared")))
        coverage.load()
    else:
        coverage = Coverage(data_file=BASELINE)
        coverage.erase()
    _, covered_before = count_statements(coverage)
    coverage.get_data().add_lines(executed)
    coverage = Coverage(data_file=coverage.get_data().data_filename())  # the first one has cached its analysis
    coverage.load()
    total, covered = count_statements(coverage)

    headers = ["package", "statements", "% covered", *(["added"] if compare else [])]
    rows = [
        [name, count, 100 * covered[name] / count, covered[name] - covered_before[name]][: len(headers)]
        for name, count in total.items()
    ]
    print(tabulate(rows, headers, floatfmt=".1f"))
    sys.exit(exit_code)


if __name__ == "__main__":
    main()

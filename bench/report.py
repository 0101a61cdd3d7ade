"""`python -m bench.report`: write all results in bench/results to the tables of docs/benchmarks.md."""

from __future__ import annotations

import json
from collections import defaultdict
from typing import TYPE_CHECKING, Any, Final

from bench.benchmarks import NAMES
from bench.harness.agent import ROOT
from bench.harness.figures import BESIDE, Spread, lines, spread
from bench.harness.requests import P99, REQUESTS, failures

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence
    from pathlib import Path

RESULTS: Final = ROOT / "bench" / "results"
PAGE: Final = ROOT / "docs" / "benchmarks.md"
BEGIN: Final = "<!-- {}, made by python -m bench.report -->\n"
END: Final = "<!-- end -->\n"
SETUP: Final = "setup"
"""The name of the part with machine and versions. Each other part has the name of its benchmark."""
IDLE: Final = "idle CPU %"
"""Each table of units shows this fact, because a rate only shows the machine's limit if it is near zero."""
RATIOS: Final = {"rate": "events/s", "p99": P99}
"""The units whose ratios a table of sides shows, by their short names."""


def read(folder: Path) -> dict[str, dict[str, Any]]:
    """Read the file of each benchmark that has one."""
    paths = {name: folder / f"{name}.json" for name in NAMES}
    return {name: json.loads(path.read_text()) for name, path in paths.items() if path.exists()}


def without_other_commits(file: Mapping[str, Any]) -> dict[str, Any]:
    """Leave out what `--beside` has measured, because the manual only describes the present code."""
    return {**file, "results": [result for result in file["results"] if BESIDE not in result["case"]]}


def table(file: Mapping[str, Any]) -> str:
    """Format all cases of one benchmark."""
    results = file["results"]
    if REQUESTS in results[0]["samples"]["subject"][0]["facts"]:
        header, *rows = _rows_by_side(results)
    else:
        header = ["case", "unit", "subject", "reference", "times as good"]
        rows = [row for result in results for row in _rows(result)]
    return "".join(f"| {' | '.join(row)} |\n" for row in (header, ["---"] * len(header), *rows))


def _rows_by_side(results: Sequence[Mapping[str, Any]]) -> Iterator[list[str]]:
    """A header and one row for each side, because a benchmark with an application has too many units for a row each.

    The subject's ratios are in the row of the reference, since a case can have two of those.
    """
    units = [line.unit for line in lines(results[0])]
    yield ["case", "side", *units, *failures(results[0]), *(f"our {name}, times as good" for name in RATIOS)]
    shown = None
    for result in results:
        by_unit, failed = {line.unit: line for line in lines(result)}, failures(result).values()
        if result["samples"]["subject"] != shown:
            shown = result["samples"]["subject"]
            figures = [_figure(by_unit[unit].subject) for unit in units]
            errors = [by_role["subject"] for by_role in failed]
            yield [result["case"], result["subject_name"], *figures, *errors, *[""] * len(RATIOS)]
        figures = [_figure(by_unit[unit].reference) for unit in units]
        errors = [by_role["reference"] for by_role in failed]
        ratios = [_ratio(by_unit[unit].times_as_good) for unit in RATIOS.values()]
        yield ["", result["reference_name"], *figures, *errors, *ratios]


def _rows(result: Mapping[str, Any]) -> Iterator[list[str]]:
    """Only the first row of a case names it and its sides, so the units that both sides have come first."""
    for number, line in enumerate(sorted(lines(result), key=lambda line: line.reference is None)):
        case, subject, reference = "", _figure(line.subject), _figure(line.reference)
        if number == 0:
            case, subject = result["case"], f"{result['subject_name']}: {subject}"
            reference = f"{result['reference_name']}: {reference}" if "reference_name" in result else ""
        yield [case, line.unit, subject, reference, _ratio(line.times_as_good)]
    idle = {
        role: spread([sample["facts"][IDLE] for sample in samples])
        for role, samples in result["samples"].items()
        if IDLE in samples[0]["facts"]
    }
    if idle:
        yield ["", IDLE, _figure(idle.get("subject")), _figure(idle.get("reference")), ""]


def _figure(found: Spread | None) -> str:
    if found is None:
        return ""
    median, least, most = (f"{float(f'{value:.3g}'):,g}" for value in found)
    return median if least == most else f"{median} ({least}\N{EN DASH}{most})"


def _ratio(found: Spread | None) -> str:
    return "" if found is None else f"**{found.median:.2f}** ({found.least:.2f}\N{EN DASH}{found.most:.2f})"


def setup(files: Mapping[str, Mapping[str, Any]]) -> str:
    """List the machine, the versions and the settings. Where they differ, each value names its benchmarks."""
    users: dict[str, dict[str, list[str]]] = defaultdict(lambda: defaultdict(list))
    for name, file in files.items():
        rounds = sorted({len(result["samples"]["subject"]) for result in file["results"]})
        own = {
            "Result Inbox": file["machine"]["version"],
            "Machine": _machine(file["machine"]),
            "Rounds": " or ".join(map(str, rounds)),
        }
        if file["scale"] != 1:
            own["Reduced work"] = f"{file['scale']:g} times the usual amount in `{name}`"
        for what, settings in (own | file["setup"]).items():
            users[what][settings].append(name)
    busy = max((file["machine"]["busy_before"] for file in files.values()), default=0)
    items = [f"{what}: {_values(by_value)}" for what, by_value in users.items()]
    items.append(f"CPU time that others used just before a benchmark: {busy:.0%} at most")
    return "".join(f"- {item}\n" for item in items)


def _values(users: Mapping[str, list[str]]) -> str:
    """The most frequent value, and each other one with the benchmarks that have it."""
    usual, *others = sorted(users, key=lambda value: -len(users[value]))
    exceptions = [f"in {', '.join(f'`{name}`' for name in users[value])}: {value}" for value in others]
    return "; ".join([usual, *exceptions])


def _machine(machine: Mapping[str, Any]) -> str:
    return (
        f"{machine['cores']} cores of {machine['cpu']}, {machine['memory_gib']} GiB,"
        f" Linux {machine['kernel']}, Python {machine['python']}"
    )


def insert(page: str, name: str, made: str) -> str:
    """Replace the part of the page between its two marks. Raises ValueError if one is missing."""
    before, begin, rest = page.partition(BEGIN.format(name))
    _, end, after = rest.partition(END)
    if not end:
        raise ValueError(f"the page has no marks for {name}")
    return f"{before}{begin}{made}{end}{after}"


def updated(page: str, files: Mapping[str, Mapping[str, Any]]) -> str:
    """Return the page with the figures of these files. A benchmark only needs its marks once it has results."""
    for name in NAMES:
        if name in files:
            page = insert(page, name, table(without_other_commits(files[name])))
        elif BEGIN.format(name) in page:
            page = insert(page, name, "Nothing has been measured yet.\n")
    return insert(page, SETUP, setup(files))


def main() -> None:
    """Write the tables."""
    PAGE.write_text(updated(PAGE.read_text(), read(RESULTS)))


if __name__ == "__main__":
    main()

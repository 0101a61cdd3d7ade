"""Each row of the READMEs' table of speed has the rounded figures of its own measurement."""

import re
from typing import NamedTuple

import pytest

from bench.harness.figures import lines
from bench.report import RESULTS, read
from tests.support.checkout import ROOT
from tests.support.contract.pages import Page

FILES = read(RESULTS)
HEADERS = {"README.md": "| work", "README.zh.md": "| 负载"}


class Source(NamedTuple):
    """What a row reports, and a word by which it names the other side."""

    benchmark: str
    case: str
    unit: str
    other: str


ROWS = [
    Source("shared_rows", "unshared rows", "events/s", "SQLAlchemy"),
    Source("shared_rows", "busy rows", "events/s", "SQLAlchemy"),
    Source("shared_rows", "batch function", "events/s", "SQLAlchemy"),
    Source("steady", "beside Celery on Redis at 2/s", "CPU ms", "Redis"),
]
"""In the order of the table."""


def measured(source):
    """Our value, the other's, and the median, worst and best ratio, each rounded to two digits."""
    # A later result of the same case compares with an earlier release.
    result = next(result for result in FILES[source.benchmark]["results"] if result["case"] == source.case)
    (line,) = (line for line in lines(result) if line.unit == source.unit)
    return [float(f"{value:.2g}") for value in (line.subject.median, line.reference.median, *line.times_as_good)]


def printed(cells):
    return [float(one.replace(",", "")) for one in re.findall(r"\d[\d,.]*", " ".join(cells))]


@pytest.mark.parametrize("name", HEADERS)
def test_each_row_has_the_figures_of_its_own_measurement(name):
    rows = Page(f"../{name}").table(HEADERS[name])
    for source, (work, ours, theirs, ratio) in zip(ROWS, rows, strict=True):
        assert printed([ours, theirs, ratio]) == measured(source), work
        assert source.other in theirs, work


@pytest.mark.parametrize("name", HEADERS)
def test_a_readme_names_the_machine_and_the_version_of_its_figures(name):
    (section,) = (one for one in (ROOT / name).read_text().split("\n## ") if HEADERS[name] in one)
    for source in ROWS:
        machine = FILES[source.benchmark]["machine"]
        assert machine["cpu"] in section
        assert machine["version"] in section

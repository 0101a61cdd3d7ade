"""The rounded figures of the READMEs and of the top of docs/benchmarks.md are measured ones, of the named machine."""

import re

import pytest

from bench.report import RESULTS, read
from tests.support.checkout import ROOT
from tests.support.contract.pages import Page

FILES = read(RESULTS)


def measured(files):
    """Each comparison as its subject's and its reference's value, rounded to two digits."""
    lines = (line for file in files for result in file["results"] for line in result["lines"])
    return {tuple(float(f"{line[side]:.2g}") for side in ("subject", "reference")) for line in lines}


def printed(*cells):
    return tuple(float(re.search(r"\d[\d,.]*", cell)[0].replace(",", "")) for cell in cells)


@pytest.mark.parametrize("row", Page("benchmarks.md").table("| question"), ids=lambda row: row[0])
def test_a_row_at_the_top_is_a_result_of_its_benchmark_and_machine(row):
    _, subject, reference, source = row
    name, machine = source.replace("`", "").split(", ")
    (file,) = (one for one in FILES if one["file"] == name)
    assert machine in file["machine"]["cpu"]
    assert printed(subject, reference) in measured([file])


@pytest.mark.parametrize(("name", "header"), [("README.md", "| work"), ("README.zh.md", "| 负载")])
def test_a_readme_has_only_figures_of_the_machine_that_it_names(name, header):
    text = (ROOT / name).read_text()
    files = [one for one in FILES if one["machine"]["cpu"] in text]
    assert len({one["machine"]["cpu"] for one in files}) == 1
    rows = {printed(subject, reference) for _, subject, reference in Page(f"../{name}").table(header)}
    assert rows
    assert rows <= measured(files)

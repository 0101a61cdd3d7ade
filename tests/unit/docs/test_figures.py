"""The READMEs have the rounded figures of the saved measurements, including the inbox's best and worst."""

import re

import pytest

from bench.harness.figures import lines
from bench.report import RESULTS, read, without_other_commits
from tests.support.checkout import ROOT
from tests.support.contract.pages import Page

FILES = read(RESULTS)
HEADERS = {"README.md": "| work", "README.zh.md": "| 负载"}
BEST, WORST = ("shared_rows", "execute_later, 20 ms away"), ("reading", "named, Django's ORM, nearby")
CASES = [("shared_rows", "unshared rows"), ("reading", "alone, SQL, 1 ms"), BEST, WORST]
"""The benchmarks and their cases, in the order of the table."""


def measured(benchmark, case, unit):
    (result,) = (result for result in FILES[benchmark]["results"] if result["case"] == case)
    (line,) = (line for line in lines(result) if line.unit == unit)
    return line


def medians(line):
    return line.subject.median, line.reference.median


def rounded(*values):
    return [float(f"{value:.2g}") for value in values]


def printed(texts):
    return [float(number.replace(",", "")) for number in re.findall(r"\d[\d,.]*", " ".join(texts))]


def section_with_figures(name):
    (section,) = (section for section in (ROOT / name).read_text().split("\n## ") if HEADERS[name] in section)
    return section


@pytest.mark.parametrize("name", HEADERS)
def test_each_row_has_the_figures_of_its_own_measurement(name):
    rows = Page(f"../{name}").table(HEADERS[name])
    for case, (work, *cells) in zip(CASES, rows, strict=True):
        rate = measured(*case, "events/s")
        latency = measured(*case, "application's p99 ms")
        assert printed(cells) == rounded(*medians(rate), *medians(latency)), work


def test_the_table_has_the_extreme_cases():
    cases = {
        (benchmark, result["case"])
        for benchmark in ("shared_rows", "reading")
        for result in without_other_commits(FILES[benchmark])["results"]
    }
    worst, *_, best = sorted(cases, key=lambda case: measured(*case, "events/s").times_as_good.median)
    assert (best, worst) == (BEST, WORST), "show these cases in both READMEs"


@pytest.mark.parametrize("name", HEADERS)
def test_the_delay_of_an_ordinary_day_is_the_measured_one(name):
    (paragraph,) = (text for text in section_with_figures(name).split("\n\n") if "#an-ordinary-day" in text)
    delay = measured("ordinary_day", "busy rows", "p50 ms to commit")
    assert printed(re.findall(r"[\d.]+ ms", paragraph)) == rounded(*medians(delay))


@pytest.mark.parametrize("name", HEADERS)
def test_the_cost_of_a_task_is_the_measured_one(name):
    (paragraph,) = (text for text in section_with_figures(name).split("\n\n") if "Redis" in text)
    cost = measured("steady", "beside Celery on Redis at 2/s", "CPU ms")
    assert printed(re.findall(r"[\d.]+ ms", paragraph)) == rounded(*medians(cost))


@pytest.mark.parametrize("name", HEADERS)
def test_a_readme_names_the_machine_and_the_version_of_its_figures(name):
    section = section_with_figures(name)
    for benchmark in ("shared_rows", "reading", "ordinary_day", "steady"):
        machine = FILES[benchmark]["machine"]
        assert machine["cpu"] in section
        assert machine["version"] in section

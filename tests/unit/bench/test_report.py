"""The page of benchmarks says what the result files say."""

from __future__ import annotations

from pkgutil import iter_modules
from typing import Any

import pytest

from bench import benchmarks
from bench.harness.requests import counts, latencies
from bench.report import END, IDLE, PAGE, RESULTS, insert, read, setup, table, updated

MACHINE = {"cores": 2, "cpu": "Z80", "memory_gib": 1, "kernel": "6.1", "python": "3.11.7", "busy_before": 0.02}


def saved(cpu: str = "Z80", scale: float = 1, **sides: list[float]) -> dict[str, Any]:
    samples = {
        role: [{"values": {"tasks/s": rate}, "facts": {IDLE: 30}} for rate in rates] for role, rates in sides.items()
    }
    result = {"case": "busy", **{f"{role}_name": role for role in sides}, "samples": samples}
    machine = MACHINE | {"cpu": cpu, "version": "1.2.3"}
    return {"machine": machine, "setup": {"MySQL": "9.7"}, "scale": scale, "results": [result]}


def cells(made: str) -> list[list[str]]:
    rows = made.replace("\N{EN DASH}", " to ").splitlines()[2:]
    return [[cell.strip() for cell in row.split("|")[1:-1]] for row in rows]


def test_a_table_has_the_median_and_the_range_of_all_rounds():
    assert cells(table(saved(subject=[4000, 1000, 2345], reference=[1000, 1000, 1000]))) == [
        ["busy", "tasks/s", "subject: 2,340 (1,000 to 4,000)", "reference: 1,000", "**2.35** (1.00 to 4.00)"],
        ["", IDLE, "30", "30", ""],
    ]


def test_a_unit_that_only_the_subject_has_comes_last():
    file = saved(subject=[2], reference=[1])
    file["results"][0]["samples"]["subject"][0]["values"] = {"commits": 3, "tasks/s": 2}
    assert [row[1:4] for row in cells(table(file))[:2]] == [
        ["tasks/s", "subject: 2", "reference: 1"],
        ["commits", "3", ""],
    ]


def test_a_case_needs_no_reference():
    assert cells(table(saved(subject=[0.5])))[0] == ["busy", "tasks/s", "subject: 0.5", "", ""]


def with_requests(rate: float, ms: float, errors: list[int | None]) -> dict[str, Any]:
    requests = [{"ms": ms, "error": error} for error in errors]
    return {"values": {"events/s": rate} | latencies(requests), "facts": counts(requests)}


def test_a_table_with_requests_has_each_side_once():
    ours = [with_requests(300, 20, [None, 1213]), with_requests(300, 20, [None, 1205, 1213])]
    others = {"plain": [with_requests(200, 10, [None])] * 2, "old": [with_requests(100, 80, [1213])] * 2}
    results = [
        {
            "case": "busy",
            "subject_name": "ours",
            "reference_name": name,
            "samples": {"subject": ours, "reference": theirs},
        }
        for name, theirs in others.items()
    ]
    assert cells(table({"results": results})) == [
        ["busy", "ours", "300", "20", "20", "2 of 5", "1 of 5", "", ""],
        ["", "plain", "200", "10", "10", "0 of 2", "0 of 2", "**1.50** (1.50 to 1.50)", "**0.50** (0.50 to 0.50)"],
        ["", "old", "100", "80", "80", "2 of 2", "0 of 2", "**3.00** (3.00 to 3.00)", "**4.00** (4.00 to 4.00)"],
    ]


def test_the_setup_names_a_benchmark_that_differs_from_the_others():
    usual, other = saved(subject=[1, 2, 3]), saved("6502", 0.5, subject=[1])
    items = dict(line[2:].split(": ", 1) for line in setup({"a": other, "b": usual, "c": usual}).splitlines())
    assert items["Rounds"] == "3; in `a`: 1"
    assert items["Machine"].startswith("2 cores of Z80")
    assert "in `a`: 2 cores of 6502" in items["Machine"]
    assert "`a`" in items["Reduced work"]
    assert (items["Result Inbox"], items["MySQL"]) == ("1.2.3", "9.7")


def test_only_what_is_between_the_marks_is_replaced():
    begin = "<!-- once, made by python -m bench.report -->\n"
    assert insert(f"a\n{begin}old\n{END}b\n", "once", "new\n") == f"a\n{begin}new\n{END}b\n"
    with pytest.raises(ValueError, match="no marks for steady"):
        insert(f"a\n{begin}old\n{END}b\n", "steady", "new\n")


def test_the_page_leaves_out_a_comparison_with_another_commit():
    file = saved(subject=[2], reference=[1])
    with_commit = file | {"results": [*file["results"], file["results"][0] | {"case": "busy, beside abc"}]}
    assert updated(PAGE.read_text(), {"steady": with_commit}) == updated(PAGE.read_text(), {"steady": file})


def test_the_page_is_up_to_date():
    page = PAGE.read_text()
    assert page == updated(page, read(RESULTS))


def test_there_is_no_benchmark_and_no_result_that_the_page_does_not_show():
    assert {module.name for module in iter_modules(benchmarks.__path__)} == set(benchmarks.NAMES)
    assert {path.stem for path in RESULTS.iterdir()} <= set(benchmarks.NAMES)

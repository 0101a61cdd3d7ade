"""`python -m bench` as a process on a real platform: the lines that it prints."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from typing import TYPE_CHECKING, Any

import pytest

from bench.benchmarks import ordinary_day, reading
from bench.benchmarks.shared_rows import CASES
from bench.harness.figures import SHARE
from bench.report import read, table
from tests.compat.releases import NEWEST
from tests.support.checkout import ROOT

if TYPE_CHECKING:
    from pathlib import Path

    from orbit.sandbox import MySQLServer

pytestmark = pytest.mark.long


def bench(*arguments: str, **variables: str) -> list[dict[str, Any]]:
    """Run a trial of one round; its lines."""
    done = subprocess.run(
        [sys.executable, "-m", "bench", *arguments, "--rounds=1", "--scale=0.01"],
        cwd=ROOT,
        env=os.environ | variables,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    return [json.loads(line) for line in done.stdout.splitlines()]


def test_a_trial_prints_a_line_a_comparison_and_saves_what_it_saw(mysql: MySQLServer, tmp_path: Path) -> None:
    # It fails unless each order was updated once.
    lines = bench("handler", "django_handler", f"--results={tmp_path}", ORBIT_SANDBOX_MYSQL_DSN=mysql.admin.render())
    assert [(line["bench"], line["case"], line["reference_name"]) for line in lines] == [
        ("handler", "text", "SQLAlchemy"),
        ("django_handler", "text", "Django"),
        ("django_handler", "ORM", "Django"),
    ]
    assert all(line["subject"] > 0 and line["reference"] > 0 for line in lines)
    saved = read(tmp_path)["django_handler"]
    assert saved["setup"]["MySQL"].startswith(mysql.version)
    assert len(saved["results"]) == 2


def test_a_release_can_take_the_place_of_the_reference_in_a_chosen_case(tmp_path: Path) -> None:
    (line,) = bench("django_handler", f"--against={NEWEST}", "--cases=ORM", f"--results={tmp_path}")
    assert line["case"] == "ORM"
    assert line["reference_name"].startswith(f"receiver at {NEWEST[:7]}")
    assert line["reference"] > 0
    assert len(list(tmp_path.glob(f"django_handler-against-{NEWEST[:7]}*.json"))) == 1


def test_pipeline_has_the_rate_of_both_kinds_of_handler_and_the_time_of_a_single_result():
    backlog, single = bench("pipeline")
    assert min(backlog["subject"], backlog["reference"], single["subject"]) > 0


@pytest.mark.timeout(600)  # it starts eleven receivers
def test_shared_rows_passes_its_audit_in_each_case():
    rates = [line for line in bench("shared_rows") if line["unit"] == "events/s"]
    assert [line["case"] for line in rates] == list(CASES)
    assert all(line["subject"] > 0 and line["reference"] > 0 for line in rates)


@pytest.mark.timeout(600)  # it starts six receivers
def test_reading_passes_its_audit_in_each_way():
    cases = [case for case in reading.CASES if case.endswith("nearby")]
    rates = [line for line in bench("reading", f"--cases={';'.join(cases)}") if line["unit"] == "events/s"]
    assert [line["case"] for line in rates] == cases
    assert all(line["subject"] > 0 and line["reference"] > 0 for line in rates)


@pytest.mark.timeout(600)  # it sets up two systems
def test_a_release_can_stand_beside_the_reference(tmp_path: Path) -> None:
    bench("shared_rows", f"--beside={NEWEST}", "--cases=busy rows", f"--results={tmp_path}")
    ours, plain, old = (row.split(" | ")[1] for row in table(read(tmp_path)["shared_rows"]).splitlines()[2:])
    assert (ours, plain) == ("receiver", "SQLAlchemy")
    assert old.startswith(f"receiver at {NEWEST[:7]}")


@pytest.mark.timeout(600)  # each side may wait for the leases of a killed process
def test_backlog_passes_its_audit_also_if_a_receiver_is_killed_or_joins():
    lines = bench("backlog", "--cases=0.1 s, four; 1 s, four, one is killed; a receiver joins")
    share, last_row, _, joined = lines
    assert share["unit"] == SHARE
    for side in ("subject", "reference"):
        assert 0 < share[side] <= 1
        assert min(last_row[side], joined[side]) > 0


@pytest.mark.timeout(600)  # it waits for the leases of a killed process
def test_chains_pass_their_audit_also_if_a_worker_is_killed():
    by_unit = {line["unit"]: line["subject"] for line in bench("chains")}
    assert min(by_unit["p50 ms"], by_unit["results/s"], by_unit["slowest s"]) > 0


def test_ordinary_day_passes_its_audit_in_each_case(tmp_path: Path) -> None:
    lines = bench("ordinary_day", f"--results={tmp_path}")
    times = [line for line in lines if line["unit"] == "p99 ms to commit"]
    assert [line["case"] for line in times] == list(ordinary_day.CASES)
    assert all(line["subject"] > 0 and line["reference"] > 0 for line in times)
    assert "inbox's CPU ms" in table(read(tmp_path)["ordinary_day"])


def test_sizing_has_a_line_for_each_growing_table():
    words = [sys.executable, "-m", "bench.sizing", "--orders=40"]
    done = subprocess.run(words, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    named = {line.split("`")[1] for line in done.stdout.splitlines() if "`" in line}
    assert named >= {"tasks", "events", "receiver_inbox", "receiver_outbox"}


def test_kept_keys_compares_a_full_table_with_an_empty_one():
    words = [sys.executable, "-m", "bench.kept_keys", "--keys=1000", "--rounds=1", "--tasks=3"]
    done = subprocess.run(words, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert all(part in done.stdout for part in ("bytes each", "PRIMARY", "full table", "empty table"))


def test_one_celery_application_stores_all_results_on_both_sides():
    # It fails unless each task has succeeded.
    lines = {line["unit"]: line for line in bench("application")}
    assert list(lines) == ["tasks/s", "worker MiB", "all MiB", "statements", "commits"]
    assert min(lines["tasks/s"]["subject"], lines["tasks/s"]["reference"]) > 0
    assert lines["statements"]["subject"] > lines["commits"]["subject"] > 0


def test_first_time_costs_one_statement_in_a_loop_and_in_a_celery_task(tmp_path: Path) -> None:
    # It fails unless each message has written its row.
    lines = bench("first_time", f"--results={tmp_path}")
    assert all(line["subject"] > 0 and line["reference"] > 0 for line in lines)
    more = {line["case"]: line["subject"] - line["reference"] for line in lines if line["unit"] == "statements"}
    assert more == {"beside no check": 1, "beside get_or_create": -3}
    saved = read(tmp_path)["first_time"]
    (task,) = (result["samples"] for result in saved["results"] if result["case"] == "a Celery task")
    # Four begin, fill and end the transaction. A new connection for each task would add more, and flatter the ratio.
    assert [round(sample["facts"]["statements"]) for (sample,) in task.values()] == [5, 4]
    assert table(saved).count("** (") == len(lines)


def test_steady_counts_the_work_of_a_task_beside_celery_on_redis():
    # It fails unless each task has run once, and has its stored result.
    counted = bench("steady", "--cases=beside Celery on Redis at 20/s")
    lines = {line["unit"]: line for line in counted}
    assert list(lines) == ["p50 ms to start", "CPU ms", "MySQL's CPU ms", "statements", "commits"]
    assert lines["statements"]["subject"] > lines["commits"]["subject"] > 0
    assert min(lines["p50 ms to start"]["subject"], lines["p50 ms to start"]["reference"]) > 0


@pytest.mark.timeout(600)  # it sets up two projects, and waits for a routine that a worker runs once a minute
def test_each_page_of_the_dashboard_is_compared_in_two_sizes():
    # It fails unless each page has the content that it should have.
    lines = bench("dashboard")
    assert {(line["subject_name"], line["reference_name"]) for line in lines} == {("10,000 tasks", "100 tasks")}
    assert {"first page", "no worker, first page"} < {line["case"] for line in lines}


@pytest.mark.timeout(600)  # it sets up four systems
def test_distance_has_the_rates_and_statements_of_workers_and_consumers():
    # It fails unless each task has run once, and each result is stored once.
    lines = bench("distance", "--cases=8 workers; 4 consumers")
    assert [line["unit"] for line in lines] == ["tasks/s", "statements", "events/s", "statements"]
    assert all(line["subject"] > 0 and line["reference"] > 0 for line in lines)

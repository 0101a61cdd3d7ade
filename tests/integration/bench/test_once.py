"""The benchmark `once`, with its real peers."""

from __future__ import annotations

from collections import Counter

import pytest

from bench.benchmarks.once import check_rows
from tests.integration.bench.test_command import bench


@pytest.mark.long
@pytest.mark.timeout(600)  # it sets up three systems
@pytest.mark.parametrize("peer", ["DBOS", "first_time"])
def test_once_is_compared_with_a_peer_at_free_slots_and_in_a_backlog(peer: str) -> None:
    if peer == "DBOS":
        pytest.importorskip("dbos", reason="`make bench` installs it")
    # It fails unless each row exists exactly once.
    lines = bench("once", f"--cases=beside {peer} at 20/s; beside {peer}, a backlog")
    lines = [line for line in lines if "reference" in line]
    assert [line["unit"] for line in lines] == ["CPU ms", "p50 ms to commit", "tasks/s", "CPU ms"]
    assert all(line["subject"] > 0 and line["reference"] > 0 for line in lines)


def test_a_doubled_row_does_not_make_up_for_a_lost_one():
    with pytest.raises(RuntimeError, match="1 are missing, and 1 are too many"):
        check_rows(Counter([(0, 0), (0, 0)]), Counter([(0, 0), (0, 1)]))

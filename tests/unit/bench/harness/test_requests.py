"""The figures of an application's requests."""

import pytest

from bench.harness.requests import P50, P99, latencies


@pytest.mark.parametrize(("count", "p50", "p99"), [(1, 1, 1), (50, 25, 50), (200, 100, 198)])
def test_percentiles_have_the_nearest_rank(count, p50, p99):
    assert latencies([{"ms": ms} for ms in range(count, 0, -1)]) == {P50: p50, P99: p99}

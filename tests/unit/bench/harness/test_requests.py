"""The figures of an application's requests."""

import pytest

from bench.harness.requests import P50, P99, counts, latencies, pooled_p99, tail


@pytest.mark.parametrize(("count", "p50", "p99"), [(1, 1, 1), (50, 25, 50), (200, 100, 198)])
def test_percentiles_have_the_nearest_rank(count, p50, p99):
    assert latencies([{"ms": ms} for ms in range(count, 0, -1)]) == {P50: p50, P99: p99}


def test_the_p99_of_all_rounds_is_that_of_their_requests():
    requests = [{"ms": ms, "error": None} for ms in range(1_050)]
    rounds = [requests[:350], requests[350:700], requests[700:]]
    assert pooled_p99([{"facts": counts(part), "tail": tail(part)} for part in rounds]) == latencies(requests)[P99]

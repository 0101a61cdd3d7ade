"""The text for Prometheus, read back by its own parser."""

from __future__ import annotations

import pytest
from prometheus_client.parser import text_string_to_metric_families

from orbit.runtime.distribution import Distribution
from orbit.runtime.metrics import counter, gauge, histogram, page

pytestmark = pytest.mark.lowest


def test_the_values_are_those_that_were_given() -> None:
    sizes = Distribution((1, 10))
    for value in (0.5, 1, 2, 50):
        sizes.add(value)
    answer = page(
        [
            counter("things_total", "Things.", {"red": 2, "green": 0}, "colour"),
            gauge("level", "Level.", 1.5),
            histogram("size_seconds", "Sizes.", sizes),
        ]
    )
    samples = {
        (sample.name, *sample.labels.values()): sample.value
        for family in text_string_to_metric_families(answer.body.decode())
        for sample in family.samples
    }
    assert samples.pop(("process_open_fds",)) > 0
    assert {name: value for name, value in samples.items() if not name[0].startswith("process_")} == {
        ("things_total", "red"): 2,
        ("things_total", "green"): 0,
        ("level",): 1.5,
        ("size_seconds_bucket", "1"): 2,
        ("size_seconds_bucket", "10"): 3,
        ("size_seconds_bucket", "+Inf"): 4,
        ("size_seconds_count",): 4,
        ("size_seconds_sum",): 53.5,
    }

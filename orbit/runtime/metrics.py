"""Metrics in the text format of Prometheus, made from counts that the process keeps anyway.

Nothing is counted twice: a page is built from the current values when somebody asks for it. Labels have few fixed
values, and never ids.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from http import HTTPStatus
from itertools import accumulate
from typing import TYPE_CHECKING, Final, TypeAlias

from prometheus_client import CONTENT_TYPE_LATEST, CollectorRegistry, ProcessCollector, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily
from prometheus_client.registry import Collector

from orbit.runtime.monitor import Page

if TYPE_CHECKING:
    from prometheus_client.metrics_core import Metric

    from orbit.runtime.distribution import Distribution

Values: TypeAlias = float | Mapping[str, float] | Mapping[tuple[str, str], float]
"""One value, or a value for each value of the label, or for each pair of two labels."""

_PROCESS: Final = ProcessCollector(registry=None)
"""Memory, CPU time, open files and start time of this process."""


class _Collector(Collector):
    def __init__(self, metrics: Iterable[Metric]) -> None:
        self._metrics = metrics

    def collect(self) -> Iterable[Metric]:
        return self._metrics


def page(metrics: Iterable[Metric], *, of_process: bool = True) -> Page:
    """Return the page with these metrics, and by default those of the process."""
    registry = CollectorRegistry()
    registry.register(_Collector([*metrics, *(_PROCESS.collect() if of_process else ())]))
    return Page(HTTPStatus.OK, CONTENT_TYPE_LATEST, generate_latest(registry))


def text(metrics: Iterable[Metric]) -> bytes:
    """Return these metrics as a part of a page."""
    return page(metrics, of_process=False).body


def counter(name: str, text: str, values: Values, *labels: str) -> Metric:
    """Return a counter. `name` ends with `_total`."""
    return _filled(CounterMetricFamily(name, text, labels=labels), values)


def gauge(name: str, text: str, values: Values, *labels: str) -> Metric:
    """Return a gauge."""
    return _filled(GaugeMetricFamily(name, text, labels=labels), values)


def histogram(name: str, text: str, distribution: Distribution) -> Metric:
    """Return a histogram."""
    bounds = [*map(str, distribution.bounds), "+Inf"]
    buckets = list(zip(bounds, accumulate(distribution.counts), strict=True))
    return HistogramMetricFamily(name, text, buckets=buckets, sum_value=distribution.total)


def _filled(family: CounterMetricFamily | GaugeMetricFamily, values: Values) -> Metric:
    if isinstance(values, Mapping):
        for labels, value in values.items():
            family.add_metric([labels] if isinstance(labels, str) else labels, value)
    else:
        family.add_metric([], values)
    return family

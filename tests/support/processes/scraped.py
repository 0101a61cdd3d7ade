"""The metrics of one scrape, by name and label values."""

from __future__ import annotations

from prometheus_client.parser import text_string_to_metric_families

from docs.site.metrics import SOURCES, declared


class Scraped(dict[str | tuple[str, ...], float]):
    """`metrics["name"]`, or `metrics["name", "value of its label"]`. `labels` has the labels of each name."""

    def __init__(self, text: str) -> None:
        super().__init__()
        self.labels: dict[str, set[str]] = {}
        self._families: dict[str, set[str]] = {}
        for family in text_string_to_metric_families(text):
            name = f"{family.name}_total" if family.type == "counter" else family.name
            self._families[name] = set()
            for sample in family.samples:
                self._families[name] |= sample.labels.keys() - {"le"}
                self.labels.setdefault(sample.name, set()).update(sample.labels)
                values = tuple(sample.labels.values())
                self[(sample.name, *values) if values else sample.name] = sample.value

    def families(self, prefix: str) -> dict[str, set[str]]:
        """The metrics that begin with `prefix`, each with its labels."""
        return {name: labels for name, labels in self._families.items() if name.startswith(prefix)}


def documented(prefix: str) -> dict[str, set[str]]:
    """The same from the manual's list of metrics."""
    metrics = (metric for sources in SOURCES.values() for source in sources for metric in declared(source))
    return {metric.name: set(metric.labels) for metric in metrics if metric.name.startswith(prefix)}

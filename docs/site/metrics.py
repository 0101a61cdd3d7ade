"""Generate the list of metrics from their help texts.

It reads the source, because a process only reports some of its metrics while its database answers.
"""

import ast
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

SOURCES = {
    "Receiver": [
        "receiver/core/observe/monitor.py",
        "receiver/outbox/metrics.py",
        "receiver/app/metrics.py",
        "receiver/celery/beat/status.py",
    ],
    "Orbit": ["orbit/server/run/monitor.py"],
}


class Metric(NamedTuple):
    """A metric's declaration. `label_values` is empty unless the source spells them out."""

    name: str
    kind: str
    help: str
    labels: list[str]
    label_values: list[str]


def declared(source: str) -> Iterator[Metric]:
    """Yield the metrics that a file builds with `orbit.runtime.metrics`."""
    for node in ast.walk(ast.parse((Path(__file__).parents[2] / source).read_text("utf-8"))):
        match node:
            case ast.Call(func=ast.Attribute(ast.Name("metrics"), kind), args=[name, text, values, *labels]):
                keys = values.keys if isinstance(values, ast.Dict) else []
                yield Metric(
                    name=ast.literal_eval(name),
                    kind=kind,
                    help=ast.literal_eval(text),
                    labels=[ast.literal_eval(label) for label in labels],
                    label_values=[str(key.value) for key in keys if isinstance(key, ast.Constant)],
                )


def render() -> str:
    """Return Markdown with a table for the receiver and one for Orbit."""
    lines = []
    for title, sources in SOURCES.items():
        lines += ["", f"## {title}", "", "| metric | type | meaning |", "| --- | --- | --- |"]
        for metric in sorted(metric for source in sources for metric in declared(source)):
            labels = f"{{{', '.join(metric.labels)}}}" if metric.labels else ""
            values = f" Label values: {', '.join(metric.label_values)}." if metric.label_values else ""
            lines.append(f"| `{metric.name}{labels}` | {metric.kind} | {metric.help}{values} |")
    return "\n".join(lines)

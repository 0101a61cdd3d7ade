"""Measures one benchmark's subject on request. This runs the code of another commit in a comparison.

Arguments: the benchmark, its scale, and any chosen cases. The answer to `next` is the next case, and the answer to
`measure` a sample of it.
"""

from __future__ import annotations

import json
import signal
import sys
from dataclasses import asdict
from importlib import import_module
from typing import Any

from bench import benchmarks
from bench.harness.rounds import Run, Side


class Asked(Run):
    """A run that does not control its rounds."""

    def compare(self, case: str, subject: Side, reference: Side | None = None) -> None:
        """Measure the subject on each request, until the next case is requested."""
        if not self.wants(case):
            return
        _answer({"case": case})
        while _command() == "measure":
            _answer(asdict(subject.measure()))


def _command() -> str:
    line = sys.stdin.readline()
    if not line:
        raise SystemExit  # stdin has closed: end all processes of this run
    return str(json.loads(line)[0])


def _answer(content: dict[str, Any]) -> None:
    print(json.dumps(content), flush=True)


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())  # so that everything is cleaned up
    _answer({})
    _command()
    name, scale, *cases = sys.argv[1:]
    import_module(f"{benchmarks.__name__}.{name}").measure(Asked(name, scale=float(scale), cases=cases))
    _answer({"case": None})
    _command()

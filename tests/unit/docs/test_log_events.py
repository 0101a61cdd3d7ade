"""The table of log events in docs/reference/metrics.md has every event of a receiver and a node, and no other."""

from __future__ import annotations

import ast
import re
from typing import TYPE_CHECKING, Final

from docs.site import metrics
from receiver.inbox.outcome import Outcome
from tests.support.checkout import ROOT

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

PAGE: Final = (ROOT / "docs/reference/metrics.md").read_text()
PARTS: Final = ("receiver", "orbit/server", "orbit/runtime")
LEVELS: Final = {"debug", "info", "warning", "error", "exception", "critical"}
EACH_OUTCOME: Final = {f"event {outcome}" for outcome in Outcome}


def events_of(module: Path) -> Iterator[str]:
    """The first arguments of all calls that log something."""
    for node in ast.walk(ast.parse(module.read_text())):
        match node:
            case ast.Call(func=ast.Name(id="log_each"), args=[_, _, ast.Constant(value=event), _]):
                yield event
        if not isinstance(node, ast.Call) or not isinstance(node.func, ast.Attribute) or node.func.attr not in LEVELS:
            continue
        if ast.unparse(node.func.value) in {"_log", "self._log"}:
            (event,) = node.args
            assert isinstance(event, ast.Constant), f"{module}:{node.lineno}: a log event is a fixed text"
            yield str(event.value)


def test_the_page_has_every_event() -> None:
    logged = {event for part in PARTS for module in (ROOT / part).rglob("*.py") for event in events_of(module)}
    table = PAGE.split("\n## Log events\n")[1].split("\n## ")[0]
    listed = {
        event for row in re.findall(r"^\| (`.*?) \|", table, re.MULTILINE) for event in re.findall(r"`([^`]+)`", row)
    }
    assert listed == logged | EACH_OUTCOME


def test_the_list_of_metrics_has_every_outcome() -> None:
    assert f"| counter | Events by outcome: {', '.join(Outcome)}. |" in metrics.render()

"""Generate the list of log events from the calls that log them."""

import ast
import re
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

from receiver.core.inbox.outcome import Outcome

ROOT = Path(__file__).parents[2]
SOURCES = {"Receiver": "receiver", "Orbit": "orbit/server", "Both": "orbit/runtime"}
EXPLAINED_IN = {
    "receiver.app": "[an app's schedules](app.md#schedules)",
    "receiver.celery.beat": "[the scheduler](celery.md#the-scheduler)",
    "receiver.celery.control": "[remote control](remote-control.md)",
    "receiver.celery.running": "[encryption](../encryption.md#if-a-key-is-missing)",
    "receiver.celery.worker": "[the worker](celery.md#the-worker)",
    "receiver.commands": "[waiting at startup](receiver.md#waiting-at-startup)",
    "receiver.consume": (
        "[refused events](stored-events.md#refused-events), [a failing handler](handlers.md#when-it-fails)"
    ),
    "receiver.dashboard": "[the dashboard](../dashboard.md)",
    "receiver.django": "[Django](django.md#what-the-orm-does-in-a-handler)",
    "receiver.embedded": "[an embedded Orbit](receiver.md#an-embedded-orbit)",
    "receiver.handler": "[listeners](handler-details.md#listeners-and-plugins)",
    "receiver.inbox": "[the lost COMMIT](../inbox.md#the-lost-commit), [outages](../operations.md#receivercannotstore)",
    "receiver.observe": "[a process hangs](../operations.md#a-process-hangs)",
    "receiver.outbox": "[the outbox](outbox.md), [outages](celery.md#during-an-outage)",
    "receiver.repair.prune": "[retention](stored-events.md#retention)",
    "receiver.restore": "[restore and replay](../replay.md)",
    "receiver.setup": "[the receiver](receiver.md)",
    "orbit.server.services.schedules": "[OrbitSchedulesStuck](../operations.md#orbitschedulesstuck)",
}
"""Where the manual explains the events of these loggers."""

_LEVELS = {"debug", "info", "warning", "error", "exception", "critical"}
_EACH_OUTCOME = "f'event {outcome}'"


def logged_by(module: Path) -> Iterator[str]:
    """Yield the message of each call in a module that logs an event. Raise ValueError if it is no fixed text."""
    for node in ast.walk(ast.parse(module.read_text("utf-8"))):
        match node:
            case ast.Call(func=ast.Name("log_each"), args=[_, _, message, _]):
                pass
            case ast.Call(func=ast.Attribute(logger, level), args=[message, *_]) if level in _LEVELS and ast.unparse(
                logger
            ) in {"_log", "self._log"}:
                pass
            case _:
                continue
        if isinstance(message, ast.Constant):
            yield str(message.value)
        elif ast.unparse(message) == _EACH_OUTCOME:
            yield from (f"event {outcome}" for outcome in Outcome)
        else:
            raise ValueError(f"{module}:{node.lineno}: a log event must be a fixed text")


def logger_of(module: Path) -> str:
    """Return the name of a module's logger, which stays when the module moves."""
    named = re.search(
        r'^(?:_LOGGER: Final = |_log: Final = get_?[lL]ogger\()"(.*?)"', module.read_text("utf-8"), re.MULTILINE
    )
    return named[1] if named else ".".join(module.relative_to(ROOT).with_suffix("").parts)


def by_package(folder: str) -> dict[str, set[str]]:
    """Return the events below a folder, under the first parts of their loggers' names."""
    events: dict[str, set[str]] = defaultdict(set)
    for module in sorted((ROOT / folder).rglob("*.py")):
        for event in logged_by(module):
            events[logger_of(module).rpartition(".")[0]].add(event)
    return dict(sorted(events.items()))


def render() -> str:
    """Return Markdown with a table of events for each program."""
    lines = []
    for title, folder in SOURCES.items():
        lines += ["", f"## {title}", "", "| loggers | events | see |", "| --- | --- | --- |"]
        for package, events in by_package(folder).items():
            names = ", ".join(f"`{event}`" for event in sorted(events))
            lines.append(f"| `{package}.*` | {names} | {EXPLAINED_IN.get(package, '')} |")
    return "\n".join(lines)

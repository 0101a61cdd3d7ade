"""Which task is logging, and how its text is written. Workers use this too, so it needs no structlog."""

from __future__ import annotations

import copy
import logging
import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from typing import Any, Final, NamedTuple, cast

from orbit.runtime.process.journal import is_journal, with_priority
from orbit.runtime.records import all_handlers, is_ours

TEXT_MAX: Final = 32_000
"""So many characters of a message or a traceback are kept."""

# Control codes but tabs and line ends, what changes the direction of text, and halves of surrogate pairs.
_CONTROL: Final = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069\ud800-\udfff]")
_PRIORITY: Final = re.compile(r"<[0-7]>")


class _Task(NamedTuple):
    title: str
    """For a line of text."""
    members: dict[str, str]
    """For a structured record."""


_TASK: Final[ContextVar[_Task | None]] = ContextVar("orbit_logging_task", default=None)


def id_label(labels: Mapping[str, str]) -> dict[str, str]:
    """Return the label `id` as a member of a record. It has the id by which a framework such as Celery knows a task."""
    return {"id": labels["id"]} if "id" in labels else {}


def enter_task(task_id: str, name: str | None, labels: Mapping[str, str]) -> None:
    """Let all further records of the current context name this task."""
    _TASK.set(_Task(f"{name}[{task_id}]", {"task_id": task_id, "task_name": name or "", **id_label(labels)}))


@contextmanager
def about_task(task_id: str, name: str, labels: Mapping[str, str]) -> Iterator[None]:
    """Like `enter_task`, for a context that does not end with the task."""
    before = _TASK.get()
    enter_task(task_id, name, labels)
    try:
        yield
    finally:
        _TASK.set(before)


def rename_task(name: str, own_id: str) -> None:
    """Give the task that was entered the name and the id that it has in its framework."""
    if (task := _TASK.get()) is not None:
        _TASK.set(_Task(f"{name}[{own_id}]", task.members | {"task_name": name, "id": own_id}))


def task_members() -> dict[str, str]:
    """Return the members that name the current task, if there is one."""
    task = _TASK.get()
    return {} if task is None else {name: escaped(str(value)) for name, value in task.members.items()}


def escaped(text: str) -> str:
    """Replace what a terminal would obey with its escape in Python. Tabs and line ends stay."""
    return _CONTROL.sub(lambda found: ascii(found[0])[1:-1], text)


def bounded(text: str) -> str:
    """Return the text `escaped`. A long one loses its middle, because a traceback ends with the exception."""
    if len(text) > TEXT_MAX:
        half = TEXT_MAX // 2
        text = f"{text[:half]}[... {len(text) - TEXT_MAX} characters ...]{text[-half:]}"
    return escaped(text)


def indented(text: str) -> str:
    """Indent all lines but the first, so that none of them looks like a record."""
    return text.replace("\n", "\n    ")


def prints_to(handler: logging.Handler, descriptors: tuple[int, ...]) -> bool:
    """Whether a handler writes to one of these descriptors."""
    with suppress(AttributeError, OSError, ValueError):  # it has no stream, or that has no descriptor
        return cast("Any", handler).stream.fileno() in descriptors
    return False


def prints_to_journal(handler: logging.Handler) -> bool:
    """Whether a handler writes to stdout or stderr, and that stream is systemd's journal."""
    return prints_to(handler, tuple(filter(is_journal, (1, 2))))


def name_tasks_on_consoles() -> None:
    """Let the handlers that print plain text on stdout or stderr name the task. Can be called again.

    In systemd's journal, all their lines also get the level of their record.

    A formatter of another class stays as it is, because it may write JSON or colours, or name the task itself.
    """
    for handler in all_handlers():
        formatter = handler.formatter or logging.Formatter()
        if type(formatter) is logging.Formatter and prints_to(handler, (1, 2)):
            handler.setFormatter(_TaskFormatter(formatter, in_journal=prints_to_journal(handler)))


class _TaskFormatter(logging.Formatter):
    """Writes `name[id]: ` before the message of a task's record, as Celery does, and keeps the rest of the format."""

    def __init__(self, plain: logging.Formatter, *, in_journal: bool) -> None:
        super().__init__()
        self._plain = plain
        self._in_journal = in_journal

    def format(self, record: logging.LogRecord) -> str:
        text = self._named(record)
        # The application's own format may already begin with a priority.
        return with_priority(text, record.levelno) if self._in_journal and not _PRIORITY.match(text) else text

    def _named(self, record: logging.LogRecord) -> str:
        task = _TASK.get()
        if task is None or is_ours(record.name):
            return self._plain.format(record)
        named = copy.copy(record)  # other handlers get the same record
        named.msg, named.args = f"{task.title}: {record.getMessage()}", None
        return indented(bounded(self._plain.format(named)))

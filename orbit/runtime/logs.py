"""Logs on stderr, by structlog. Records that libraries give to the standard library's logging look the same.

Each record is one line, as JSON unless stderr is a terminal. Secrets are kept out of the logs: members whose names
suggest a credential or a body are dropped, values that are not plain scalars appear only as the name of their type, and
exceptions appear as classes and positions without their texts (because a database error quotes the rejected row).

The application's records keep their whole message and traceback, and name the task that has logged them.

The application's own handlers stay, and also get this project's warnings and errors.

In systemd's journal, each line also has its record's level.
"""

from __future__ import annotations

import json
import logging
import sys
import traceback
from collections.abc import Iterator, Mapping, MutableMapping, Sequence
from contextlib import contextmanager, suppress
from functools import lru_cache, partial
from types import TracebackType
from typing import Any, Final, Never, TextIO, TypeAlias, cast

import msgspec
import structlog
from structlog.dev import ConsoleRenderer

from orbit.runtime.advice import as_typed
from orbit.runtime.exceptions import is_a
from orbit.runtime.process import journal
from orbit.runtime.process.streams import background_stderr
from orbit.runtime.records import emit, enable_loggers, is_ours, logs_details
from orbit.runtime.task_logs import (
    bounded,
    escaped,
    indented,
    name_tasks_on_consoles,
    prints_to,
    prints_to_journal,
    task_members,
)
from orbit.runtime.tracebacks import TEXT_MAX, cut_traceback, shorten

DENIED: Final = ("token", "password", "secret", "proof", "result", "payload", "dsn", "authorization")
"""A member is never logged if its name contains one of these words."""

FRAMES: Final = 12
# These libraries log each request with its URL at INFO. The records of this project already say what happened.
_QUIET: Final = ("httpx", "httpcore", "websockets", "asyncio", "aiomysql", "alembic")

# These libraries report the exceptions of this project's own work, which can quote a row or a request.
_USED_BY_US: Final = frozenset({*_QUIET, "concurrent", "sqlalchemy", "uvicorn"})

_SCALARS: Final = (str, int, float)

_FIRST: Final = ("timestamp", "level", "logger", "message")

_ADVICE: Final = ("reason", "todo", "command")
"""The members that can suggest a command."""

_LEVELS: Final = {name.lower(): level for name, level in logging.getLevelNamesMapping().items()} | {
    "exception": logging.ERROR
}

_Record: TypeAlias = MutableMapping[str, Any]


class _Console(logging.StreamHandler[TextIO]):
    """Writes this project's lines, and those records of others for which the application has no place of its own."""

    def __init__(self, stream: TextIO, lowest: int, descriptors: tuple[int, ...]) -> None:
        super().__init__(stream)
        self.lowest = lowest
        self.steps: list[Any] = []
        """The processors of this project's loggers. They are not structlog's own, which belong to the application."""
        self._descriptors = descriptors
        self.in_journal = prints_to_journal(self)

    def format(self, record: logging.LogRecord) -> str:
        """The level is not left to the formatter, because an application can replace that."""
        return self.with_level(super().format(record), record.levelno)

    def with_level(self, text: str, level: int) -> str:
        """Return a record's text as it is written."""
        return journal.with_priority(text, level) if self.in_journal else text

    def install(self) -> None:
        """Become the first handler of the root logger, and configure structlog unless the application has done so."""
        logging.root.handlers = [
            self,
            *(handler for handler in logging.root.handlers if not isinstance(handler, _Console)),
        ]
        enable_loggers()
        name_tasks_on_consoles()
        if not structlog.is_configured():
            share, *others = self.steps
            structlog.configure([share, _whole, *others], structlog.stdlib.BoundLogger, logger_factory=_FACTORY)

    def filter(self, record: logging.LogRecord) -> bool:
        """Whether to write a record of `logging`. No record is written both here and by the application's console."""
        if not _unwritten(record):
            return False
        consoles, root = self.consoles(record.name), logging.root.handlers
        if any(
            handler not in root and handler.level <= record.levelno and handler.filter(record) for handler in consoles
        ):
            return False
        if is_ours(record.name):
            vars(record)[_WRITTEN] = True
            return True
        return all(handler is self for handler in root)

    def consoles(self, name: str) -> list[logging.Handler]:
        """Return the application's handlers that print a logger's records. From now on they skip what is written."""
        found = [handler for handler in _handlers(name) if prints_to(handler, self._descriptors)]
        for handler in found:
            handler.addFilter(_unwritten)
        return found


_WRITTEN: Final = "_orbit_written"
_FACTORY: Final = structlog.stdlib.LoggerFactory()
"""In structlog's configuration, it shows that this configuration is ours."""

_console: _Console | None = None
"""None inside somebody else's program, which never calls `configure_logging`."""

_only_for_debugging: Final[set[str]] = set()
"""The loggers of `log_info_as_debug`."""


def configure_logging(
    level: str = "INFO", stream: TextIO | None = None, *, as_json: bool | None = None, prints_data: bool = True
) -> None:
    """Write all records of `level` and above to `stream` (default: stderr), as JSON unless it is a terminal.

    Call it once, at the start of a process. A reader of stderr that is slow or has stopped delays nothing: lines that
    nobody reads are dropped, and one line says how many. If the process `prints_data`, this project's records are kept
    from the application's handlers on stdout.
    """
    global _console  # noqa: PLW0603 - logging belongs to the process
    _step_aside()
    background = background_stderr() if stream is None else None
    out = sys.stderr if stream is None else stream
    if as_json is None:
        as_json = not out.isatty()
    handler = _console = _Console(out, _LEVELS[level.lower()], (1, 2) if prints_data else (2,))
    common: list[Any] = [
        structlog.contextvars.merge_contextvars,
        _name_task,
        structlog.stdlib.add_log_level,
        structlog.stdlib.add_logger_name,
        structlog.processors.TimeStamper(fmt="iso", utc=True),
        _describe_exception,
        _drop_bodies,
    ]
    renderer: list[Any] = [structlog.processors.EventRenamer("message"), _lead]
    if as_json and handler.in_journal:
        renderer.append(_fit_journal)
    renderer.append(_as_json if as_json else partial(_as_text, ConsoleRenderer(colors=False, event_key="message")))
    formatter = structlog.stdlib.ProcessorFormatter(
        foreign_pre_chain=[_with_traceback, _choose_text, *common],
        processors=[structlog.stdlib.ProcessorFormatter.remove_processors_meta, *renderer],
    )
    handler.setFormatter(formatter)
    if background is not None:
        background.lost = partial(_lost, handler, formatter)
    if not logging.root.handlers:
        logging.root.setLevel(level)
    for quiet in map(logging.getLogger, _QUIET):
        quiet.setLevel(quiet.level or logging.WARNING)
    logging.captureWarnings(True)
    # Lines are not written through logging of the standard library, which takes three times as long.
    handler.steps = [partial(_share, handler), *common, *renderer, partial(_write, handler)]
    handler.install()


@contextmanager
def importing_application() -> Iterator[None]:
    """Let modules that are imported in this context configure logging: `basicConfig` does nothing beside a handler."""
    if _console is None:
        yield
        return
    _step_aside()
    last_resort, logging.lastResort = logging.lastResort, _console
    try:
        yield
    finally:
        logging.lastResort = last_resort
        _console.install()


def _step_aside() -> None:
    if _console is not None:
        logging.root.removeHandler(_console)
    if structlog.get_config()["logger_factory"] is _FACTORY:
        structlog.reset_defaults()


def get_logger(name: str) -> structlog.stdlib.BoundLogger:
    """Return the logger of a module; pass `__name__`. Messages are fixed texts, and details are keyword arguments."""
    return cast("structlog.stdlib.BoundLogger", _Logger(name))


def configured_level() -> str:
    """Return the level of `configure_logging`. The root logger has another one if the application has set it."""
    return logging.getLevelName(logging.root.level if _console is None else _console.lowest)


def log_info_as_debug(*names: str) -> None:
    """From now on, give the INFO records of these loggers the level DEBUG. Warnings and errors stay as they are."""
    _only_for_debugging.update(names)
    for name in names:
        logging.getLogger(name).addFilter(_info_as_debug)


def _info_as_debug(record: logging.LogRecord) -> bool:
    """For the modules that log without structlog."""
    if record.levelno != logging.INFO:
        return True
    record.levelno, record.levelname = logging.DEBUG, "DEBUG"
    return logging.getLogger(record.name).isEnabledFor(logging.DEBUG)


def log_each(name: str, level: str, message: str, rows: Sequence[Mapping[str, str | int | None]]) -> None:
    """Log one line for each row. All rows have the same members.

    In JSON, structlog only makes their common part. A whole line would cost more than storing an event.
    """
    steps, logger = [] if _console is None else _console.steps, logging.getLogger(name)
    plain = "exc_info" not in rows[0] and not any(map(_denied, rows[0]))
    if _as_json not in steps or _is_shared(name, level) or not plain:
        write = getattr(get_logger(name), level)
        for row in rows:
            write(message, **row)
        return
    record, warns = {"event": message}, _LEVELS[level] >= logging.WARNING
    with suppress(structlog.DropEvent):
        for step in steps[:-2]:
            record = step(logger, level, record)
        steps[-1](
            logger,
            level,
            "\n".join(
                [_as_json(logger, level, _advise({**record, **row}) if warns else {**record, **row}) for row in rows]
            ),
        )


class _Logger:
    """Logs as `configure_logging` says. Inside somebody else's program, it hands records to that program's logging.

    Left alone, structlog would print all levels on stdout, with the texts of exceptions.
    """

    def __init__(self, name: str) -> None:
        self._logger = logging.getLogger(name)

    def __getattr__(self, method: str) -> Any:
        steps = [_hand_over] if _console is None else _console.steps
        return getattr(_BoundLogger(self._logger, steps, {}), method)


class _BoundLogger(structlog.stdlib.BoundLogger):
    """Follows `log_info_as_debug`, also after `bind`."""

    def info(self, event: str | None = None, *args: Any, **members: Any) -> Any:
        log = super().debug if self.name in _only_for_debugging else super().info
        return log(event, *args, **members)


def _hand_over(logger: logging.Logger, method: str, record: _Record) -> Never:
    _advise(record)
    if structlog.is_configured():
        if (error := _error_of(record)) is not None:
            _describe_exception(logger, method, record)
            if logs_details():
                record["exc_info"] = error
        method = "error" if method == "exception" else method  # `exception` would add the text again
        getattr(structlog.get_logger(logger.name), method)(record.pop("event"), **record)
    else:
        _to_logging(logger, method, record)
    raise structlog.DropEvent


def _share(console: _Console, logger: logging.Logger, method: str, record: _Record) -> _Record:
    """Give a warning or an error to the application's handlers too, and end a record below the console's level."""
    if _LEVELS[method] >= logging.WARNING:
        _advise(record)
    if _is_shared(logger.name, method):
        console.consoles(logger.name)
        _to_logging(logger, method, dict(record), **{_WRITTEN: True})
    if _LEVELS[method] < console.lowest:
        raise structlog.DropEvent
    return record


def _is_shared(name: str, method: str) -> bool:
    """Whether the application gets such a record too. Sentry has no handler, because it patches `logging` itself."""
    return _LEVELS[method] >= logging.WARNING and ("sentry_sdk" in sys.modules or bool(_handlers(name)))


def _handlers(name: str) -> list[logging.Handler]:
    """Return the application's handlers of a logger and of those above it."""
    found: list[logging.Handler] = []
    logger: logging.Logger | None = logging.getLogger(name)
    while logger is not None:
        found += [handler for handler in logger.handlers if handler is not _console]
        logger = logger.parent
    return found


def _to_logging(logger: logging.Logger, method: str, record: _Record, **members: object) -> None:
    if not logger.isEnabledFor(_LEVELS[method]):
        return
    error = _error_of(record)
    fields = _drop_bodies(logger, method, _describe_exception(logger, method, record))
    fields.pop("traceback", None)  # a handler writes it from the exception
    # Sentry groups records by their template, so that has the message and no values.
    template = str(fields.pop("event", "")).replace("%", "%%") + "".join(f" {name}=%r" for name in fields)
    emit(logger, _LEVELS[method], template, *fields.values(), error=error, **members)


def _unwritten(record: logging.LogRecord) -> bool:
    return _WRITTEN not in vars(record)


def _advise(record: _Record) -> _Record:
    for name in _ADVICE:
        if isinstance(text := record.get(name), str):
            record[name] = as_typed(text)
    return record


def _lost(handler: _Console, formatter: logging.Formatter, count: int) -> str:
    record = logging.LogRecord(__name__, logging.WARNING, "", 0, "%d lines were lost; nobody read them", (count,), None)
    return handler.with_level(formatter.format(record), record.levelno)


def _write(handler: _Console, _logger: Any, method: str, line: str) -> Never:
    """Write a line where the handler writes, and end the record there. A line that cannot be written is lost."""
    handler.acquire()
    try:
        handler.stream.write(f"{handler.with_level(line, _LEVELS[method])}\n")
        handler.stream.flush()
    except (OSError, ValueError):
        pass
    finally:
        handler.release()
    raise structlog.DropEvent


def _as_json(_logger: Any, _method: str, record: _Record) -> str:
    try:
        return msgspec.json.encode(record).decode()
    except (UnicodeEncodeError, TypeError, msgspec.MsgspecError):  # such as half of a surrogate pair
        return json.dumps(record, default=lambda value: f"<{type(value).__name__}>")  # a log must not fail its caller


def _fit_journal(logger: Any, method: str, record: _Record) -> _Record:
    """Take the middle out of the longest texts until the line fits. Of a line that journald cuts, no part is JSON."""
    room = journal.LINE_BYTES - len("<4>\n")
    while len(_as_json(logger, method, record).encode()) > room:
        texts = {name: value for name, value in record.items() if isinstance(value, str)}
        name, text = max(texts.items(), key=lambda member: len(member[1]))
        kept = len(text) // 3
        shorter = f"{text[:kept]}[...]{text[len(text) - kept :]}"
        if len(shorter) >= len(text):  # the line is long because of the number of its members
            break
        record[name] = shorter
    return record


def _as_text(render: ConsoleRenderer, logger: Any, method: str, record: _Record) -> str:
    """At a terminal, the further lines of a message, and then a traceback, follow the line with the members."""
    trace = record.pop("traceback", None)
    record["message"], _, further = str(record["message"]).partition("\n")
    parts = (render(logger, method, record), further, trace)
    return indented(escaped("\n".join(str(part) for part in parts if part)))


def _with_traceback(_logger: Any, _method: str, record: _Record) -> _Record:
    """Workers log without structlog. They only give a record a traceback if logs may have one."""
    if trace := getattr(record.get("_record"), "orbit_traceback", None):
        record["traceback"] = trace
    return record


def _lead(_logger: Any, _method: str, record: _Record) -> _Record:
    # Members that every line has come first, so that they are aligned.
    return {name: record.pop(name) for name in _FIRST if name in record} | dict(record)


def _drop_bodies(_logger: Any, _method: str, record: _Record) -> _Record:
    for name, value in tuple(record.items()):
        if name.startswith("_"):
            continue
        if _denied(name):
            del record[name]
        elif value is not None and not isinstance(value, _SCALARS):
            record[name] = f"<{type(value).__name__}>"
    return record


@lru_cache(maxsize=1024)
def _denied(name: str) -> bool:
    return any(part in DENIED for part in name.lower().split("_"))


def _name_task(_logger: Any, _method: str, record: _Record) -> _Record:
    for name, value in task_members().items():
        record.setdefault(name, value)
    return record


def _choose_text(logger: Any, method: str, record: _Record) -> _Record:
    """Keep all of a record of `logging`, unless it may be about this project's own work."""
    name = record["_record"].name
    if is_ours(name) or (name.partition(".")[0] in _USED_BY_US and not logs_details()):
        return _first_line(record)
    return _whole(logger, method, record)


def _whole(logger: Any, method: str, record: _Record) -> _Record:
    if isinstance(message := record.get("event"), str):
        record["event"] = bounded(message)
    if (error := _error_of(record)) is not None:
        given = record["exc_info"]
        trace = cut_traceback(error)
        if type(given) is tuple and given[2] is not error.__traceback__:  # Celery passes a copy of the frames
            trace.stack = traceback.extract_tb(given[2])
        _describe_exception(logger, method, record)
        record["traceback"] = escaped(shorten("".join(trace.format()).rstrip("\n"), TEXT_MAX))
    return record


def _first_line(record: _Record) -> _Record:
    # On the following lines, asyncio writes the repr of a task's exception, which contains the database's text.
    message = str(record.get("event", ""))
    record["event"] = bounded(message.splitlines()[0]) if message else ""
    return record


def _error_of(record: _Record) -> BaseException | None:
    given = record.get("exc_info")
    if given is True:
        given = sys.exc_info()
    error: Any = given[1] if type(given) is tuple else given
    return error if is_a(error, BaseException) else None


def _describe_exception(_logger: Any, _method: str, record: _Record) -> _Record:
    error = _error_of(record)
    record.pop("exc_info", None)
    if error is None or "traceback" in record:
        return record
    record["error"] = _classes(error)
    record["at"] = _positions(error.__traceback__)
    return record


def _classes(error: BaseException) -> str:
    names: list[str] = []
    current: BaseException | None = error
    while current is not None and len(names) < FRAMES:
        names.append(type(current).__name__)
        hidden = current.__suppress_context__
        current = current.__cause__ or (None if hidden else current.__context__)
    return " <- ".join(names)


def _positions(trace: TracebackType | None) -> str:
    frames = traceback.extract_tb(trace)[-FRAMES:]
    return " > ".join(f"{frame.filename.rsplit('/', 1)[-1]}:{frame.lineno}:{frame.name}" for frame in frames)

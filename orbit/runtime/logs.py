"""Logs on stderr, by structlog. Records that libraries give to the standard library's logging look the same.

Each record is one line, as JSON unless stderr is a terminal. Secrets are kept out of the logs: members whose names
suggest a credential or a body are dropped, values that are not plain scalars appear only as the name of their type, and
exceptions appear as classes and positions without their texts (because a database error quotes the rejected row).
"""

from __future__ import annotations

import json
import logging
import sys
import traceback
from collections.abc import Mapping, MutableMapping, Sequence
from contextlib import suppress
from functools import lru_cache, partial
from types import TracebackType
from typing import Any, Final, Never, TextIO, TypeAlias, cast

import msgspec
import structlog

from orbit.runtime.process.streams import background_stderr

DENIED: Final = ("token", "password", "secret", "proof", "result", "payload", "dsn", "authorization")
"""A member is never logged if its name contains one of these words."""

FRAMES: Final = 12
# These libraries log each request with its URL at INFO. The records of this project already say what happened.
_QUIET: Final = ("httpx", "httpcore", "websockets", "asyncio", "aiomysql", "alembic")

_SCALARS: Final = (str, int, float)

_FIRST: Final = ("timestamp", "level", "logger", "message")

_FACTORY: Final = structlog.stdlib.LoggerFactory()
"""In structlog's configuration, it shows that `configure_logging` was called."""

_Record: TypeAlias = MutableMapping[str, Any]


def configure_logging(level: str = "INFO", stream: TextIO | None = None, *, as_json: bool | None = None) -> None:
    """Write all records of `level` and above to `stream` (default: stderr), as JSON unless it is a terminal.

    This replaces any earlier configuration. Call it once, at the start of a process. A reader of stderr that is slow or
    has stopped delays nothing: lines that nobody reads are dropped, and one line says how many.
    """
    background = background_stderr() if stream is None else None
    out = sys.stderr if stream is None else stream
    if as_json is None:
        as_json = not out.isatty()
    common: list[Any] = [
        structlog.contextvars.merge_contextvars,
        structlog.stdlib.add_log_level,
        structlog.stdlib.add_logger_name,
        structlog.processors.TimeStamper(fmt="iso", utc=True),
        _describe_exception,
        _drop_bodies,
    ]
    renderer: list[Any] = [structlog.processors.EventRenamer("message"), _lead]
    renderer.append(_as_json if as_json else structlog.dev.ConsoleRenderer(colors=False, event_key="message"))
    formatter = structlog.stdlib.ProcessorFormatter(
        foreign_pre_chain=[*common, _first_line],
        processors=[structlog.stdlib.ProcessorFormatter.remove_processors_meta, *renderer],
    )
    handler = logging.StreamHandler(out)
    handler.setFormatter(formatter)
    if background is not None:
        background.lost = partial(_lost, formatter)
    logging.basicConfig(level=level, handlers=[handler], force=True)
    for name in _QUIET:
        logging.getLogger(name).setLevel(logging.WARNING)
    logging.captureWarnings(True)
    structlog.configure(
        # Not through logging of the standard library, which takes three times as long.
        processors=[structlog.stdlib.filter_by_level, *common, *renderer, partial(_write, handler)],
        logger_factory=_FACTORY,
        wrapper_class=structlog.stdlib.BoundLogger,
        cache_logger_on_first_use=False,
    )


def get_logger(name: str) -> structlog.stdlib.BoundLogger:
    """Return the logger of a module; pass `__name__`. Messages are fixed texts, and details are keyword arguments."""
    return cast("structlog.stdlib.BoundLogger", _Logger(name))


def log_each(name: str, level: str, message: str, rows: Sequence[Mapping[str, str | int | None]]) -> None:
    """Log one line for each row. All rows have the same members.

    In JSON, structlog only makes their common part. A whole line would cost more than storing an event.
    """
    steps, logger = structlog.get_config()["processors"], logging.getLogger(name)
    if _as_json not in steps or any(map(_denied, rows[0])):
        one = getattr(get_logger(name), level)
        for row in rows:
            one(message, **row)
        return
    record = {"event": message}
    with suppress(structlog.DropEvent):
        for step in steps[:-2]:
            record = step(logger, level, record)
        steps[-1](logger, level, "\n".join([_as_json(logger, level, {**record, **row}) for row in rows]))


class _Logger:
    """Logs as `configure_logging` says. Inside somebody else's program, it hands records to that program's logging.

    Left alone, structlog would print all levels on stdout, with the texts of exceptions.
    """

    def __init__(self, name: str) -> None:
        self._own = structlog.stdlib.get_logger(name)
        self._guest = structlog.stdlib.BoundLogger(logging.getLogger(name), [_describe_exception, _hand_over], {})

    def __getattr__(self, method: str) -> Any:
        return getattr(self._own if structlog.get_config()["logger_factory"] is _FACTORY else self._guest, method)


def _hand_over(logger: logging.Logger, method: str, record: _Record) -> Never:
    method = "error" if method == "exception" else method  # `exception` would add the text again
    message = record.pop("event")
    if structlog.is_configured():
        getattr(structlog.get_logger(logger.name), method)(message, **record)
    elif logger.isEnabledFor(level := getattr(logging, method.upper())):
        fields = "".join(f" {name}={value!r}" for name, value in _drop_bodies(logger, method, record).items())
        logger.log(level, "%s%s", message, fields)
    raise structlog.DropEvent


def _lost(formatter: logging.Formatter, count: int) -> str:
    level = logging.WARNING
    return formatter.format(
        logging.LogRecord(__name__, level, "", 0, "%d lines were lost; nobody read them", (count,), None)
    )


def _write(handler: logging.StreamHandler[TextIO], _logger: Any, _method: str, line: str) -> Never:
    """Write a line where the handler writes, and end the record there. A line that cannot be written is lost."""
    handler.acquire()
    try:
        handler.stream.write(f"{line}\n")
        handler.stream.flush()
    except (OSError, ValueError):
        pass
    finally:
        handler.release()
    raise structlog.DropEvent


def _as_json(_logger: Any, _method: str, record: _Record) -> str:
    try:
        return msgspec.json.encode(record).decode()
    except (UnicodeEncodeError, msgspec.MsgspecError):  # half of a surrogate pair, or a number of many digits
        return json.dumps(record)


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


def _first_line(_logger: Any, _method: str, record: _Record) -> _Record:
    # On the following lines, asyncio writes the repr of a task's exception, which contains the database's text.
    message = str(record.get("event", ""))
    record["event"] = message.splitlines()[0] if message else ""
    return record


def _describe_exception(_logger: Any, _method: str, record: _Record) -> _Record:
    given = record.pop("exc_info", None)
    if given is True:
        given = sys.exc_info()
    error = given[1] if isinstance(given, tuple) else given
    if not isinstance(error, BaseException):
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

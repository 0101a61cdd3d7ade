"""Submit the tasks of a file that has a JSON object on each line, and print a line for each.

What can be read at once is submitted with one request. So a large file needs few requests, and a program that writes
to a pipe does not wait until there are enough lines.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Iterator, Mapping
from dataclasses import dataclass
from typing import IO, Final

import msgspec

from orbit.cli.run import Failed
from orbit.protocol.errors import ErrorCode, InvalidJSON
from orbit.protocol.json import strict
from orbit.sdk import (
    HTTPError,
    InvalidRequest,
    Limits,
    OrbitClient,
    SubmitResult,
    SubmitTask,
    TaskSubmitted,
    TransportError,
)
from orbit.terminal.lines import Members, word
from orbit.terminal.printer import Printer

_READ_BYTES: Final = 512 * 1024
_LINE_BYTES: Final = Limits().request_body_bytes
_AGAIN: Final = "You can run the same command again: tasks that were accepted are not submitted twice"


class Lines:
    """Splits a stream of bytes into lines with their numbers. A line that is too long is None."""

    def __init__(self, max_bytes: int = _LINE_BYTES) -> None:
        self._max_bytes = max_bytes
        self._number = 0
        self._rest = b""
        self._too_long = False

    def feed(self, data: bytes) -> Iterator[tuple[int, bytes | None]]:
        """Return the lines that are complete now, without empty ones."""
        *complete, rest = (self._rest + data).split(b"\n")
        for one in complete:
            yield from self._line(one)
        self._too_long |= len(rest) > self._max_bytes
        self._rest = b"" if self._too_long else rest

    def end(self) -> Iterator[tuple[int, bytes | None]]:
        """Return the last line, if it has no newline."""
        if self._rest or self._too_long:
            yield from self._line(self._rest)

    def _line(self, content: bytes) -> Iterator[tuple[int, bytes | None]]:
        self._number += 1
        too_long, self._too_long = self._too_long or len(content) > self._max_bytes, False
        if too_long or content.strip():
            yield self._number, None if too_long else content


@dataclass(frozen=True, slots=True)
class _Wanted:
    """A line: its number, its key if it has one, and the task or the reason why it is none."""

    number: int
    key: str
    task: SubmitTask | InvalidRequest


def task_of(members: Mapping[str, strict.Value]) -> SubmitTask:
    """Convert the members of a task. Raises InvalidRequest."""
    try:
        return msgspec.json.decode(strict.canonical(dict(members)), type=SubmitTask)
    except msgspec.ValidationError as error:
        raise InvalidRequest(str(error)) from None


async def submit_lines(
    client: OrbitClient, file: IO[bytes], defaults: Mapping[str, strict.Value], *, as_json: bool
) -> None:
    """Submit the task on each line, and print a result for each.

    A line has the members of a task and `operation_key`. Members that are missing come from `defaults`. Raise Failed if
    a task was not accepted.
    """
    defaults = {"queue_id": client.credentials.queue_id, **defaults}
    out = Printer(as_json, one_by_one=True)
    refused = 0
    async for lines in _available(file):
        wanted = [_wanted(number, content, defaults) for number, content in lines]
        results = iter(
            await client.submit_many((one.key, one.task) for one in wanted if isinstance(one.task, SubmitTask))
        )
        lost = False
        for one in wanted:
            result = next(results) if isinstance(one.task, SubmitTask) else one.task
            out.members(_shown(one, result))
            refused += not isinstance(result, TaskSubmitted)
            lost |= isinstance(result, TransportError)
        if lost:
            raise Failed(f"no answer from the platform; stopped after line {lines[-1][0]}. {_AGAIN}")
    if refused:
        raise Failed(f"{refused} of the tasks were not accepted. {_AGAIN}")


async def _available(file: IO[bytes]) -> AsyncIterator[list[tuple[int, bytes | None]]]:
    """Read the file; return at once as many lines as there are."""
    lines = Lines()
    while data := await _read(file.fileno()):
        if some := list(lines.feed(data)):
            yield some
    if last := list(lines.end()):
        yield last


async def _read(descriptor: int) -> bytes:
    """Read what is there. Wait without blocking the event loop, so that Ctrl-C works."""
    loop = asyncio.get_running_loop()
    ready = asyncio.Event()
    try:
        loop.add_reader(descriptor, ready.set)
    except PermissionError:
        pass  # a regular file is always ready
    else:
        try:
            await ready.wait()
        finally:
            loop.remove_reader(descriptor)
    return os.read(descriptor, _READ_BYTES)


def _wanted(number: int, content: bytes | None, defaults: Mapping[str, strict.Value]) -> _Wanted:
    key = ""
    try:
        if content is None:
            raise InvalidRequest(f"the line is longer than {_LINE_BYTES} bytes")
        line = strict.parse(content, max_bytes=_LINE_BYTES)
        if not isinstance(line, dict) or not isinstance(given := line.pop("operation_key", None), str):
            raise InvalidRequest("the line must be an object with an operation_key")
        key = given
        return _Wanted(number, key, task_of(_merged(defaults, line)))
    except InvalidRequest as error:
        return _Wanted(number, key, error)
    except InvalidJSON as error:
        return _Wanted(number, key, InvalidRequest(str(error)))


def _merged(defaults: Mapping[str, strict.Value], line: Mapping[str, strict.Value]) -> dict[str, strict.Value]:
    """Complete a line with the defaults, also inside `retry` and `labels`."""
    merged = {**defaults, **line}
    for name in ("retry", "labels"):
        usual, own = defaults.get(name), line.get(name)
        if isinstance(usual, dict) and isinstance(own, dict):
            merged[name] = {**usual, **own}
    return merged


def _shown(one: _Wanted, result: SubmitResult) -> Members:
    shown = {"line": msgspec.Raw(str(one.number).encode())}
    if one.key:
        shown["operation_key"] = word(one.key)
    if isinstance(result, TaskSubmitted):
        created = msgspec.Raw(msgspec.json.encode(result.created))
        return shown | {"task_id": word(result.task.task_id), "state": word(result.task.state), "created": created}
    if isinstance(result, HTTPError) and result.code is not None:
        code, message = result.code, result.message or str(result)
    else:
        code = ErrorCode.INVALID_ARGUMENT if isinstance(result, InvalidRequest) else ErrorCode.UNAVAILABLE
        message = str(result)
    return shown | {"error": word(code), "message": word(message)}

"""Submit the tasks of a file or a pipe, and print a line for each.

What can be read at once is submitted with one request. So a large file needs few requests, and a program that writes
to a pipe does not wait until there are enough lines.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import IO, Final

import msgspec

from orbit.cli.entries import LINE_BYTES, Entry, entries, is_file
from orbit.cli.run import Failed, say
from orbit.protocol.errors import ErrorCode, InvalidJSON, InvalidValue
from orbit.protocol.http.patterns import in_words
from orbit.protocol.json import strict
from orbit.protocol.json.typed import located, typed_id, typed_time
from orbit.protocol.json.values import parse_key, parse_time
from orbit.sdk import (
    HTTPError,
    InvalidRequest,
    Limits,
    OrbitClient,
    RecoverySafety,
    SubmitResult,
    SubmitTask,
    TaskSubmitted,
    TransportError,
)
from orbit.terminal.lines import Members, printable, word
from orbit.terminal.printer import Printer

_PAYLOAD_BYTES: Final = Limits().payload_bytes
_START: Final = ("delay_ms", "not_before")
_AGAIN: Final = "You can run the same command again: tasks that were accepted are not submitted twice"
_TAKEN: Final = " A task with other content needs another operation_key; `orbit task show --key KEY` shows the first."


@dataclass(frozen=True, slots=True)
class _InputLine:
    """A line: its number, its key if it has one, and the task or the reason why it is none."""

    number: int
    key: str
    task: SubmitTask | InvalidRequest


def task_of(members: Mapping[str, strict.Value]) -> SubmitTask:
    """Convert the members of a task. Raises InvalidRequest."""
    clean = dict(members)
    try:
        for name, read in (("latest_start_at", typed_time), ("not_before", typed_time), ("queue_id", typed_id)):
            if isinstance(text := clean.get(name), str):
                clean[name] = read(text, name)
        # Exports write 3 as 3.0 or "3". The payload is not converted.
        task = msgspec.json.decode(strict.canonical(clean), type=SubmitTask, strict=False)
    except (msgspec.ValidationError, InvalidValue) as error:
        raise InvalidRequest(in_words(str(error))) from None
    except InvalidJSON:
        raise InvalidRequest("an argument is not UTF-8") from None
    if len(task.payload) > _PAYLOAD_BYTES:
        raise InvalidRequest(f"payload: must not exceed {_PAYLOAD_BYTES} bytes")
    if task.retry.max_delay_ms < task.retry.initial_delay_ms:
        raise InvalidRequest("retry.max_delay_ms (--max-retry-delay): is less than initial_delay_ms (--retry-delay)")
    if task.not_before:
        if task.delay_ms:
            raise InvalidRequest("not_before: cannot be given together with delay_ms")
        if task.latest_start_at and parse_time(task.not_before, "") >= parse_time(task.latest_start_at, ""):
            raise InvalidRequest("not_before (--not-before): must be before latest_start_at (--latest-start)")
    # No delay has one form, also in the template of a schedule.
    return msgspec.structs.replace(task, delay_ms=msgspec.UNSET) if task.delay_ms == 0 else task


def warn_of_single_attempt(tasks: Iterable[SubmitTask]) -> bool:
    """Say so if an idempotent task has no attempt for a retry. Return whether there was one."""
    found = any(task.recovery_safety == RecoverySafety.IDEMPOTENT and task.retry.max_attempts == 1 for task in tasks)
    if found:
        say("warning: an idempotent task with one attempt is never retried; add --max-attempts, such as 3")
    return found


async def submit_lines(
    client: OrbitClient, file: IO[bytes], defaults: Mapping[str, strict.Value], *, as_json: bool
) -> None:
    """Submit the task on each line, and print a result for each.

    A line has the members of a task and `operation_key`. Members that are missing come from `defaults`. Raise Failed if
    a task was not accepted. Raise InvalidRequest, before any request, for a mistake in a file or in a whole document.
    """
    defaults = {"queue_id": client.credentials.queue_id, **defaults}
    out = Printer(as_json, one_by_one=True)
    descriptor = file.fileno()
    if checked := is_file(descriptor):
        start, check = os.lseek(descriptor, 0, os.SEEK_CUR), _Check(out)
        async for lines in entries(descriptor):
            check.add(_wanted(line, defaults) for line in lines)
        check.end()
        os.lseek(descriptor, start, os.SEEK_SET)
    refused, warned, lasting, taken = 0, False, False, False
    wanted: list[_InputLine] = []
    async for lines in entries(descriptor):
        wanted = [_wanted(line, defaults) for line in lines]
        if not checked and lines[0].item is not None:
            check = _Check(out)
            check.add(wanted)
            check.end()
        warned = warned or warn_of_single_attempt(entry.task for entry in wanted if isinstance(entry.task, SubmitTask))
        results = iter(
            await client.submit_many((entry.key, entry.task) for entry in wanted if isinstance(entry.task, SubmitTask))
        )
        lost = False
        for entry in wanted:
            result = next(results) if isinstance(entry.task, SubmitTask) else entry.task
            out.members(_shown(entry, result))
            refused += not isinstance(result, TaskSubmitted)
            lasting |= not (isinstance(result, TaskSubmitted) or result.temporary)
            taken |= isinstance(result, HTTPError) and result.code == ErrorCode.IDEMPOTENCY_CONFLICT
            lost |= isinstance(result, TransportError)
        if lost:
            raise Failed(f"no answer from the platform; stopped after line {lines[-1][0]}. {_AGAIN}")
    if not wanted:
        say("warning: --from has no tasks")
    if refused:
        first = " Correct what their lines say." if lasting else ""
        raise Failed(f"{refused} of the tasks were not accepted.{first}{_TAKEN if taken else ''} {_AGAIN}")


class _Check:
    """Prints the mistakes of a file. It remembers each key, to find one that stands for two different tasks."""

    def __init__(self, out: Printer) -> None:
        self._out = out
        self._keys: dict[str, tuple[int, int]] = {}
        self._first = ""

    def add(self, wanted: Iterable[_InputLine]) -> None:
        for entry in wanted:
            if isinstance(problem := entry.task, SubmitTask):
                digest = hash(msgspec.json.encode(problem))
                line, earlier = self._keys.setdefault(entry.key, (entry.number, digest))
                if earlier == digest:
                    continue
                problem = InvalidRequest(f"line {entry.number}: another task in line {line} has this operation_key")
            self._out.members(_shown(entry, problem))
            self._first = self._first or printable(str(problem))

    def end(self) -> None:
        if self._first:
            raise InvalidRequest(f"--from: {self._first}; nothing was submitted")


def _wanted(entry: Entry, defaults: Mapping[str, strict.Value]) -> _InputLine:
    number, content, item = entry
    key = ""
    if content is None:
        return _InputLine(number, key, InvalidRequest(f"line {number}: is longer than {LINE_BYTES} bytes"))
    try:
        line = strict.parse(content, max_bytes=len(content))
        if not isinstance(line, dict) or "operation_key" not in line:
            raise InvalidRequest("must be an object with an operation_key")
        key = _key(line.pop("operation_key"))
        parse_key(key, "operation_key")
        return _InputLine(number, key, task_of(merged(defaults, line)))
    except InvalidJSON as error:
        reason = located(error, content, number)
    except (InvalidRequest, InvalidValue) as error:
        reason = f"line {number}{'' if item is None else f', task {item}'}: {error}"
    return _InputLine(number, key, InvalidRequest(reason))


def _key(given: strict.Value) -> str:
    if isinstance(given, str):
        return given
    # Not 17.0 or 1.2e17: a program that writes those may have rounded the key.
    if not (digits := strict.canonical(given)).isdigit():
        raise InvalidRequest("operation_key: must be a string, or a number of digits only")
    return digits.decode()


def merged(defaults: Mapping[str, strict.Value], line: Mapping[str, strict.Value]) -> dict[str, strict.Value]:
    """Complete a line with the defaults, also inside `retry` and `labels`."""
    if any(line.get(name) is not None for name in _START):
        defaults = {name: value for name, value in defaults.items() if name not in _START}
    # Exports write null for an empty cell.
    whole = {**defaults, **{name: value for name, value in line.items() if value is not None or name == "payload"}}
    for name in ("retry", "labels"):
        usual, own = defaults.get(name), line.get(name)
        if isinstance(usual, dict) and isinstance(own, dict):
            whole[name] = usual | {member: value for member, value in own.items() if value is not None}
    return whole


def _shown(entry: _InputLine, result: SubmitResult) -> Members:
    shown = {"line": msgspec.Raw(str(entry.number).encode())}
    if entry.key:
        shown["operation_key"] = word(entry.key)
    if isinstance(result, TaskSubmitted):
        created = msgspec.Raw(msgspec.json.encode(result.created))
        return shown | {"task_id": word(result.task.task_id), "state": word(result.task.state), "created": created}
    if isinstance(result, HTTPError) and result.code is not None:
        code, message = result.code, result.message or str(result)
    else:
        code = ErrorCode.INVALID_ARGUMENT if isinstance(result, InvalidRequest) else ErrorCode.UNAVAILABLE
        message = str(result)
    return shown | {"error": word(code), "message": word(message)}

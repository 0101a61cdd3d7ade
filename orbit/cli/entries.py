"""Split a file or a pipe into JSON texts: one on each line, the items of an array, or indented objects as from jq."""

from __future__ import annotations

import asyncio
import json
import os
import re
import stat
from collections.abc import AsyncIterator, Iterator
from typing import Final, NamedTuple

from orbit.files import ToUTF8, without_byte_order_mark
from orbit.protocol.errors import InvalidJSON
from orbit.protocol.json import strict
from orbit.protocol.json.typed import located
from orbit.sdk import InvalidRequest, Limits

LINE_BYTES: Final = Limits().request_body_bytes
_READ_BYTES: Final = 512 * 1024
_DOCUMENT_BYTES: Final = 64 * 1024 * 1024
_DOCUMENT: Final = re.compile(rb"\s*(\[|\{[ \t]*\n)")
_ITEM: Final = re.compile(r"[^ \t\n,]")
_SKIP: Final = json.JSONDecoder(parse_int=str, parse_float=str)


class Entry(NamedTuple):
    """A text and the line where it begins. It is None if it is too long. `item` is its number in a whole document."""

    line: int
    content: bytes | None
    item: int | None = None


class Lines:
    """Splits a stream of bytes into lines with their numbers. A line that is too long is None."""

    def __init__(self, max_bytes: int = LINE_BYTES) -> None:
        self._max_bytes = max_bytes
        self._number = 0
        self._rest = b""
        self._too_long = False

    def feed(self, data: bytes) -> Iterator[tuple[int, bytes | None]]:
        """Return the lines that are complete now, without empty ones."""
        *complete, rest = (self._rest + data).split(b"\n")
        for line in complete:
            yield from self._line(line)
        self._too_long |= len(rest) > self._max_bytes
        self._rest = b"" if self._too_long else rest

    def end(self) -> Iterator[tuple[int, bytes | None]]:
        """Return the last line, if it has no newline."""
        if self._rest or self._too_long:
            yield from self._line(self._rest)

    def _line(self, content: bytes) -> Iterator[tuple[int, bytes | None]]:
        self._number += 1
        content = without_byte_order_mark(content)  # of files that were joined
        too_long, self._too_long = self._too_long or len(content) > self._max_bytes, False
        if too_long or content.strip():
            yield self._number, None if too_long else content


async def entries(descriptor: int) -> AsyncIterator[list[Entry]]:
    """Yield at once as many lines as there are, or all items of a document. Raises InvalidRequest."""
    text, lines, held = ToUTF8(), Lines(), bytearray()
    by_line = ended = False
    while not ended:
        data = await _read(descriptor)
        ended = not data
        held += text.feed(data, final=ended)
        by_line = by_line or (not _DOCUMENT.match(held) and bytes(held).strip() not in (b"", b"{"))
        if by_line:
            if some := [*lines.feed(bytes(held)), *(lines.end() if ended else ())]:
                yield [Entry(*line) for line in some]
            held.clear()
        elif len(held) > _DOCUMENT_BYTES:
            raise InvalidRequest(f"--from: is larger than {_DOCUMENT_BYTES} bytes; write one task on each line")
    if items := list(_items(bytes(held))):
        yield items


def is_file(descriptor: int) -> bool:
    """Whether this is a regular file, which can be read twice."""
    return stat.S_ISREG(os.fstat(descriptor).st_mode)


def _items(data: bytes) -> Iterator[Entry]:
    if data.lstrip().startswith(b"["):
        try:
            strict.parse(data, max_bytes=len(data), max_depth=Limits().json_depth + 1)
        except InvalidJSON as error:
            raise InvalidRequest(f"--from: {located(error, data)}; nothing was submitted") from None
        data = data.replace(b"[", b" ", 1).rstrip().removesuffix(b"]")
    text = data.decode(errors="surrogateescape")
    line, item, start, end = 1, 0, 0, 0
    while found := _ITEM.search(text, end):
        line, item, start = line + text.count("\n", start, found.start()), item + 1, found.start()
        try:
            end = _SKIP.raw_decode(text, start)[1]
        except (ValueError, RecursionError):
            end = len(text)  # whoever parses the entry names the mistake
        yield Entry(line, text[start:end].encode(errors="surrogateescape"), item)


async def _read(descriptor: int) -> bytes:
    """Read what is there. Wait without blocking the event loop, so that Ctrl-C works."""
    if is_file(descriptor):
        await asyncio.sleep(0)
        return os.read(descriptor, _READ_BYTES)
    loop = asyncio.get_running_loop()
    ready = asyncio.Event()
    try:
        loop.add_reader(descriptor, ready.set)
    except PermissionError:
        pass  # a device such as /dev/null is always ready
    else:
        try:
            await ready.wait()
        finally:
            loop.remove_reader(descriptor)
    return os.read(descriptor, _READ_BYTES)

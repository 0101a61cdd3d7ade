"""Combine all writes of one turn of the event loop into one system call.

The answers to commands that were committed together are sent in the same turn, and an HTTP answer is written in two
parts. Each system call on a socket costs more than the data in it, and wakes up the other side.
"""

from __future__ import annotations

import asyncio
from typing import Any, Final, cast

AT_ONCE_BYTES: Final = 32 * 1024
"""Larger data is not kept, because copying it would cost more than a system call."""


class CoalescingTransport:
    """A transport that keeps written data until the end of the current turn of the event loop.

    Everything else goes to the original transport. Use `gathered` to create it.
    """

    def __init__(self, transport: asyncio.Transport, loop: asyncio.AbstractEventLoop) -> None:
        self._transport = transport
        self._loop = loop
        self._kept: list[bytes] = []
        self._size = 0

    def __getattr__(self, name: str) -> Any:
        return getattr(self._transport, name)

    def write(self, data: bytes) -> None:
        """Write the data soon, after everything that was written before."""
        self._kept.append(bytes(data))
        self._size += len(data)
        if self._size > AT_ONCE_BYTES:
            self._flush()
        elif len(self._kept) == 1:
            self._loop.call_soon(self._flush)

    def get_write_buffer_size(self) -> int:
        """Return the number of bytes that are not sent yet."""
        return self._size + self._transport.get_write_buffer_size()

    def write_eof(self) -> None:
        """Write what was kept, and close the writing end."""
        self._flush()
        self._transport.write_eof()

    def close(self) -> None:
        """Write what was kept, and close."""
        self._flush()
        self._transport.close()

    def abort(self) -> None:
        """Close at once. What was kept is lost."""
        self._kept.clear()
        self._size = 0
        self._transport.abort()

    def _flush(self) -> None:
        kept, self._kept, self._size = self._kept, [], 0
        if kept and not self._transport.is_closing():
            self._transport.write(kept[0] if len(kept) == 1 else b"".join(kept))


def gathered(transport: asyncio.Transport, loop: asyncio.AbstractEventLoop) -> asyncio.Transport:
    """Return a transport that writes once for each turn of the event loop."""
    return cast("asyncio.Transport", CoalescingTransport(transport, loop))

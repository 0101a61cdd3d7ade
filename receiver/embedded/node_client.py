"""A minimal HTTP client that fetches the web pages and the metrics of an embedded Orbit.

The receiver passes them on, so that an operator finds everything at the receiver's own addresses.
"""

from __future__ import annotations

import asyncio
from http import HTTPStatus
from typing import TYPE_CHECKING, Final
from urllib.parse import urlencode, urlsplit

import h11

from orbit.protocol.embedded import METRICS_PATH, PAGE_PATH
from orbit.runtime.monitor import EXCHANGE_S, Page
from receiver.core.observe.service import Service

if TYPE_CHECKING:
    from collections.abc import Mapping

    from receiver.core.settings import Settings

TIMEOUT_S: Final = EXCHANGE_S - 0.5
"""Long enough for the node to give up on an unresponsive database, and short enough to still answer our own client.

The receiver's web server drops a request that it has not answered within EXCHANGE_S.
"""

_CHUNK_BYTES: Final = 64 * 1024


class EmbeddedNodeClient(Service):
    """Sends GET requests with the node's token. Without an answer, the methods return nothing. Safe to cancel.

    While the node restarts, a request waits for it, because this process keeps the node's listening socket open.
    """

    def __init__(self, settings: Settings) -> None:
        self._url = urlsplit(settings.url)
        self._token = settings.credentials.token

    async def page(self, path: str, query: Mapping[str, str], within_s: float | None = None) -> Page | None:
        """Return a web page. `path` has no slash at its beginning."""
        return await self._get(f"{PAGE_PATH}{path}?{urlencode(query)}", within_s or TIMEOUT_S)

    async def metrics(self, database_answers: object) -> bytes:
        """Return the node's metrics as text, without the generic process metrics, which the receiver has too."""
        response = await self._get(METRICS_PATH, TIMEOUT_S)
        return response.body if response is not None and response.status is HTTPStatus.OK else b""

    async def _get(self, target: str, within_s: float) -> Page | None:
        headers = {"Host": self._url.netloc, "Authorization": f"Bearer {self._token.reveal()}", "Connection": "close"}
        http = h11.Connection(h11.CLIENT)
        request = http.send(h11.Request(method="GET", target=target, headers=list(headers.items())))
        try:
            async with asyncio.timeout(within_s):
                reader, writer = await asyncio.open_connection(self._url.hostname, self._url.port)
                try:
                    writer.write(request)
                    return await _read_response(http, reader)
                finally:
                    writer.transport.abort()
        except (OSError, h11.RemoteProtocolError):  # a TimeoutError is an OSError
            return None


async def _read_response(http: h11.Connection, reader: asyncio.StreamReader) -> Page:
    """Read a whole response. Raises h11.RemoteProtocolError if the connection is closed before its end."""
    status, content_type, body = HTTPStatus.BAD_GATEWAY, "text/plain", bytearray()
    while not isinstance(event := http.next_event(), h11.EndOfMessage):
        if isinstance(event, h11.Response):
            status = HTTPStatus(event.status_code)
            content_type = dict(event.headers).get(b"content-type", b"text/plain").decode()
        elif isinstance(event, h11.Data):
            body += event.data
        else:
            http.receive_data(await reader.read(_CHUNK_BYTES))
    return Page(status, content_type, bytes(body))

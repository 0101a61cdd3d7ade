"""Read JSON documents from options and files: payloads, results and evidence."""

from __future__ import annotations

from typing import IO, Final

import click
from msgspec import Raw

from orbit.files import to_utf8
from orbit.protocol.errors import InvalidJSON
from orbit.protocol.json import strict
from orbit.protocol.json.typed import located
from orbit.sdk import Limits

_WIDEST: Final = 8
"""The most bytes of a file for one byte of text: CR LF in UTF-32."""


def given(text: str | None, file: IO[bytes] | None, name: str) -> Raw | None:
    """Return the JSON from an option or its file. Ends the command with 2 if both are given or the JSON is invalid."""
    if text is not None and file is not None:
        raise click.UsageError(f"give --{name} or --{name}-file, not both")
    if file is not None:
        limit = Limits().request_body_bytes
        data = to_utf8(file.read(_WIDEST * (limit + 2)))
        if len(data) > limit:
            raise click.UsageError(f"--{name}-file: is larger than {limit} bytes")
        return _checked(data, f"{name}-file")
    return None if text is None else _checked(to_utf8(text.encode("utf-8", "surrogateescape")), name)


def _checked(data: bytes, name: str) -> Raw:
    try:
        value = strict.parse(data, max_bytes=max(len(data), 1))
        return Raw(strict.canonical(value))
    except InvalidJSON as error:
        raise click.UsageError(f"--{name}: is not strict JSON: {located(error, data)}") from None

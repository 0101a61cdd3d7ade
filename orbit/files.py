"""Files that users write: their encodings, and who may read those with secrets. This module is below all others,
because passwords, tokens and the keys of certificates have the same rules."""

from __future__ import annotations

import codecs
import io
import json
import os
import stat
from typing import AnyStr, Final, cast

SECRET_FILE_BYTES: Final = 64 * 1024
BYTE_ORDER_MARK: Final = "\ufeff"

_KEEP_INVALID: Final = "orbit.keep_invalid"
codecs.register_error(_KEEP_INVALID, lambda error: ("\udcff", cast("UnicodeDecodeError", error).end))


class UnusableFile(Exception):
    """A file cannot be used. The message gives the reason, and quotes no contents."""


class ToUTF8:
    """Converts text as editors save it (UTF-8, -16 or -32, any line ends) to UTF-8 without a byte order mark.

    No code page is guessed. What cannot be decoded becomes the byte 0xFF, so the reader refuses it at its position.
    """

    def __init__(self) -> None:
        self._start = b""
        self._decoder: io.IncrementalNewlineDecoder | None = None

    def feed(self, data: bytes, *, final: bool) -> bytes:
        """Convert the next piece."""
        if self._decoder is None:
            data = self._start + data
            if len(data) < len(codecs.BOM_UTF32) and not final:
                self._start = data
                return b""
            decoder = codecs.getincrementaldecoder(json.detect_encoding(data))(_KEEP_INVALID)
            self._decoder = io.IncrementalNewlineDecoder(decoder, translate=True)
        return self._decoder.decode(data, final).encode(errors="surrogateescape")


def to_utf8(data: bytes) -> bytes:
    """Convert a whole file, as `ToUTF8` does."""
    return ToUTF8().feed(data, final=True)


def without_byte_order_mark(text: AnyStr) -> AnyStr:
    """For UTF-8 that another program has taken from a file, as `$(cat a)` and `cat a b` do."""
    if isinstance(text, str):
        return text.removeprefix(BYTE_ORDER_MARK)
    return text.removeprefix(codecs.BOM_UTF8)


def refusal(path: str | os.PathLike[str], status: os.stat_result, *, user: int) -> str | None:
    """Return why a file with a secret is not safe for this user, or None. No I/O.

    The rule is that of PostgreSQL for key files. A file of root may be readable by a group, because an administrator
    has chosen the group, for example the `fsGroup` of a Kubernetes pod.
    """
    by_root = status.st_uid == 0 and user != 0
    if status.st_mode & (0o037 if by_root else 0o077) == 0:
        return None
    mode = stat.S_IMODE(status.st_mode)
    best = 640 if by_root else 600
    return f"is accessible to others than its owner: {os.fspath(path)} has mode {mode:04o}; use chmod {best}"


def read_secret_file(path: str | os.PathLike[str]) -> bytes:
    """Read a file that holds a secret.

    Raises UnusableFile if the file cannot be read, if others can access it (see `refusal`), if it is not a regular
    file, or if it is larger than 64 KiB. The message is the end of a sentence about the file. Opening a FIFO does not
    wait for its writer.
    """
    reason = ""
    data = b""
    try:
        with open(path, "rb", opener=_open_without_waiting) as file:
            # Check the open file, so that nobody can replace it between the check and the read.
            status = os.fstat(file.fileno())
            if not stat.S_ISREG(status.st_mode):
                raise UnusableFile("is not a regular file")
            if unsafe := refusal(path, status, user=os.geteuid()):
                raise UnusableFile(unsafe)
            data = file.read(SECRET_FILE_BYTES + 1)
    except OSError as error:
        reason = f"cannot be read ({error.strerror})"
    if len(data) > SECRET_FILE_BYTES:
        reason = f"is larger than {SECRET_FILE_BYTES} bytes"
    if reason:
        raise UnusableFile(reason)
    return data


def _open_without_waiting(path: str, flags: int) -> int:
    return os.open(path, flags | os.O_NONBLOCK)

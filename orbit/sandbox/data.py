"""The folder of `orbit dev --data`: what one start leaves for the next, such as accounts and ports."""

from __future__ import annotations

import fcntl
import json
import os
import socket
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

from orbit.sandbox.errors import SandboxError

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

_LOCK: Final = "orbit-dev.lock"
"""The first file in the folder. It marks the folder as ours, even if the first start was interrupted."""
_STATE: Final = "state.json"
_IGNORED: Final = frozenset({".gitkeep", ".keep", ".DS_Store", "Thumbs.db", "desktop.ini", "lost+found"})
"""What git's users, file managers and file systems put into an empty folder. Other hidden files are somebody's data."""


class Data:
    """A folder with named texts. A step of the start records its text when it is done, so an unfinished one repeats."""

    def __init__(self, path: Path) -> None:
        self.path = path
        try:
            self.kept: dict[str, str] = json.loads((path / _STATE).read_bytes()) if (path / _STATE).exists() else {}
        except ValueError as error:
            raise SandboxError(f"{path / _STATE} is damaged: {error}") from None

    def keep(self, **values: str) -> None:
        """Record these values, all or none."""
        self.kept |= values
        self.write(_STATE, json.dumps(self.kept, indent=2))

    def write(self, name: str, text: str) -> None:
        """Replace a file in one step. Only its owner can read it."""
        new = self.path / f"{name}.new"
        with open(new, "wb", opener=lambda path, flags: os.open(path, flags, 0o600)) as file:
            file.write(os.fsencode(text))
            file.flush()
            os.fsync(file.fileno())
        new.replace(self.path / name)

    def port(self, name: str, first: int) -> int:
        """Return the kept port with this name, or keep `first`. Raises SandboxError if it is taken."""
        self.keep(**{name: self.kept.get(name, str(first))})
        port = int(self.kept[name])
        try:
            socket.create_server(("127.0.0.1", port)).close()
        except OSError as error:
            reason = os.strerror(error.errno or 0)
            raise SandboxError(f"{self.path} needs port {port} ({name}): {reason}; end what listens there") from None
        return port


@contextmanager
def open_data(path: Path) -> Iterator[Data]:
    """Create or open the folder for this process alone. It is never removed. Raises SandboxError or OSError."""
    path = path.resolve()
    path.mkdir(parents=True, exist_ok=True)
    found = sorted({entry.name for entry in path.iterdir()} - _IGNORED)
    if found and _LOCK not in found:
        has = repr(found[0]) + (f" and {len(found) - 1} more" if found[1:] else "")
        raise SandboxError(
            f"{path} is not empty (it has {has}) and was not made by `orbit dev --data`; name a new or empty folder"
        )
    with (path / _LOCK).open("a") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise SandboxError(f"another `orbit dev` is using {path}; stop it, or name another folder") from None
        path.chmod(0o700)
        data = Data(path)
        data.write(".gitignore", "*\n")
        yield data

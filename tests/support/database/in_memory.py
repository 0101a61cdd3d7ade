"""Keeps the data of the tests' MySQL servers in memory, where Linux offers enough of it.

Four servers that flush to one disk make each other's COMMITs wait, at times for seconds. No test depends on the disk:
a killed server keeps what it has written, and `held_flush.py` makes a flush slow on purpose.
"""

from __future__ import annotations

import hashlib
import os
import shutil
from pathlib import Path

MEMORY = Path("/dev/shm")
NEEDED_BYTES = 4 * 1024**3
"""A server has about 200 MB, and a failover test starts several. A container offers 64 MB by default."""


def cache_in_memory(cache: Path) -> Path:
    """Return a sandbox folder that shares programs and templates with `cache`, or `cache` itself without enough memory.

    Its name is the same in every run, so that a run removes the servers of one that was killed.
    """
    if cache.is_relative_to(MEMORY) or not os.access(MEMORY, os.W_OK) or shutil.disk_usage(MEMORY).free < NEEDED_BYTES:
        return cache
    folder = MEMORY / f"result-inbox-{hashlib.sha256(bytes(cache)).hexdigest()[:12]}"
    folder.mkdir(mode=0o700, exist_ok=True)
    if folder.lstat().st_uid != os.getuid():  # everybody may write to /dev/shm
        return cache
    for name in ("programs", "templates", "locks"):
        (cache / name).mkdir(parents=True, exist_ok=True)
        if not (folder / name).is_symlink():
            (folder / name).symlink_to(cache / name)
    return folder

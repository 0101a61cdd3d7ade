"""What the processes of one system note about their signals and hooks, in one file that they all append to."""

import json
import os
import threading
from collections import defaultdict
from pathlib import Path

from tests.support.processes.waiting import wait_until

FOLDER = Path(os.environ["COMPARED_FOLDER"])
WORKER = os.environ.get("COMPARED_WORKER")
PATIENCE_S = 60

_FILE = FOLDER / "notes.jsonl"
_INDEXED = ("task_id", "by", "what")
"""The most selective fact is first."""
_read = defaultdict(list)
"""All notes under None, and again under each indexed fact with its value, because many threads keep asking."""
_offset = 0
_reading = threading.Lock()


def note(what, **facts):
    line = json.dumps({"what": what, "worker": WORKER, "pid": os.getpid(), **facts})
    with _FILE.open("ab", buffering=0) as file:
        file.write(line.encode() + b"\n")


def notes(**having):
    """The notes with these facts, oldest first."""
    global _offset  # noqa: PLW0603
    with _reading, _FILE.open("a+b") as file:
        file.seek(_offset)
        whole = b"".join(file.read().rpartition(b"\n")[:2])
        _offset += len(whole)
        for facts in map(json.loads, whole.splitlines()):
            for key in _keys_of(facts):
                _read[key].append(facts)
        return [facts for facts in _read[_keys_of(having)[0]] if having.items() <= facts.items()]


def _keys_of(facts):
    return [*((name, facts[name]) for name in _INDEXED if name in facts), None]


def noted(what, count=1, **having):
    """Wait for so many notes, and return them."""
    wait_until(lambda: len(notes(what=what, **having)) >= count, f"{what} {having}", deadline_s=PATIENCE_S)
    return notes(what=what, **having)


def first_time(name):
    """Whether no process has asked for this name before."""
    try:
        (FOLDER / f"{name}.seen").touch(exist_ok=False)
    except FileExistsError:
        return False
    return True

"""Writing in the background: a reader that has stopped delays nobody, and what it misses is counted."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

import pytest

from orbit.runtime.process.streams import BackgroundWriter

if TYPE_CHECKING:
    from collections.abc import Iterator

PIPE_BYTES = 64 * 1024


@pytest.fixture
def pipe() -> Iterator[tuple[int, int]]:
    """The two ends of a pipe."""
    ends = os.pipe()
    yield ends
    for end in ends:
        os.close(end)


def test_lines_that_nobody_reads_are_dropped_and_counted(pipe: tuple[int, int]) -> None:
    reading, writing = pipe
    stream = BackgroundWriter(writing, most=10)
    # More than the pipe holds: the thread waits in the middle of it.
    first = b"x" * PIPE_BYTES + b"\n"
    stream.write(first)
    assert os.read(reading, 1) == b"x"
    for _ in range(25):
        stream.write(b"y\n")

    stream.drain(0.01)  # does not wait for the reader

    text = b"x"
    while not text.endswith(b"read them\n"):
        text += os.read(reading, PIPE_BYTES)
    assert text == first + b"y\n" * 10 + b"15 lines were lost because nobody read them\n"


def test_a_stream_that_takes_nothing_raises_nothing() -> None:
    for path, flags in (("/dev/full", os.O_WRONLY), (os.devnull, os.O_RDONLY)):
        descriptor = os.open(path, flags)
        stream = BackgroundWriter(descriptor)
        assert stream.write(b"a line\n") == 7
        stream.drain(10)
        os.close(descriptor)


def test_a_forked_child_writes_itself(pipe: tuple[int, int]) -> None:
    reading, writing = pipe
    stream = BackgroundWriter(writing)
    child = os.fork()
    if child == 0:
        stream.write(b"from the child\n")
        os._exit(0)  # as multiprocessing does
    assert os.waitpid(child, 0)[1] == 0
    assert os.read(reading, 100) == b"from the child\n"

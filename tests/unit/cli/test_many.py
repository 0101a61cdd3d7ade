"""Reading tasks from a file: lines, whatever the pieces in which they arrive."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit.cli.entries import Lines

pytestmark = pytest.mark.lowest


def test_lines_keep_their_numbers_and_empty_ones_are_left_out() -> None:
    lines = Lines()

    assert list(lines.feed(b"a\n\n  \r\nb\r\nc")) == [(1, b"a"), (4, b"b\r")]
    assert list(lines.end()) == [(5, b"c")]
    assert list(Lines().end()) == []


def test_a_line_that_is_too_long_is_not_kept_in_memory_and_the_next_one_counts() -> None:
    lines = Lines(max_bytes=3)

    assert list(lines.feed(b"abc\nabcd\nab")) == [(1, b"abc"), (2, None)]
    for _ in range(5):
        assert list(lines.feed(b"abc")) == []
        assert len(lines._rest) <= 5
    assert list(lines.feed(b"\nend")) == [(3, None)]
    assert list(lines.end()) == [(4, b"end")]


@given(pieces=st.lists(st.text("ab \n", max_size=6).map(str.encode), max_size=12))
def test_the_pieces_do_not_matter(pieces: list[bytes]) -> None:
    in_pieces, whole = Lines(max_bytes=3), Lines(max_bytes=3)

    found = [one for piece in pieces for one in in_pieces.feed(piece)] + list(in_pieces.end())

    assert found == [*whole.feed(b"".join(pieces)), *whole.end()]

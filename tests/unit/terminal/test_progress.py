"""The bar of a long command, whose length is only an estimate."""

from __future__ import annotations

import io
import sys

import pytest

from orbit.terminal.progress import progress


class Terminal(io.StringIO):
    """Keeps what a terminal would show."""

    def isatty(self) -> bool:
        return True


@pytest.mark.parametrize("steps", [0, 99, 100, 150])
def test_the_bar_is_complete_after_the_work(monkeypatch: pytest.MonkeyPatch, steps: int) -> None:
    monkeypatch.setattr(sys, "stderr", terminal := Terminal())
    with progress("checking", 100) as shown:
        shown(steps)
    assert "100%" in terminal.getvalue().rpartition("\r")[2]


def test_the_bar_stays_where_the_work_has_failed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "stderr", terminal := Terminal())

    def fail_after(steps: int) -> None:
        with progress("checking", 100) as shown:
            shown(steps)
            raise ValueError("broken")

    with pytest.raises(ValueError, match="broken"):
        fail_after(40)
    assert "40%" in terminal.getvalue().rpartition("\r")[2]

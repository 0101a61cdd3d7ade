"""With an embedded Orbit, a restore ends the process at once."""

import pytest
from structlog.testing import capture_logs

from receiver.core.restore import halt


def test_the_process_ends_with_its_reason(monkeypatch):
    def exit_now(code):
        raise SystemExit(code)

    monkeypatch.setattr(halt, "exit_now", exit_now)
    with capture_logs() as lines, pytest.raises(SystemExit) as end:
        halt.halt_after_restore()
    assert (end.value.code, [line["event"] for line in lines]) == (1, ["ended by a restore"])

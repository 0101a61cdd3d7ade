"""How the benchmark `steady` knows when its tasks have started."""

import time

import pytest

from bench.harness.arrivals import note_start, waited_ms


@pytest.fixture
def starts(tmp_path):
    (path := tmp_path / "starts").touch()
    return path


def test_each_start_is_compared_with_the_time_of_its_own_call(starts):
    now = time.monotonic()
    for number in (1, 0):
        note_start(str(starts), number)
    first, second = waited_ms(starts, [now - 3600, now])
    assert first >= 3_600_000 > second >= 0


@pytest.mark.parametrize("numbers", [[0], [0, 0], [0, 1, 1]])
def test_a_task_that_has_not_run_once_fails_the_round(starts, numbers):
    for number in numbers:
        note_start(str(starts), number)
    with pytest.raises(RuntimeError, match="run once"):
        waited_ms(starts, [0.0, 0.0])

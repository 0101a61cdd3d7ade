"""When calls that do not return show that the whole handler hangs."""

from receiver.core.handler.running.unreturned import UnreturnedCalls


def after_calls(*task_ids, attempt=1):
    calls = UnreturnedCalls()
    for task_id in task_ids:
        calls.note_call(task_id, attempt)
    return calls


def test_three_new_results_make_a_streak():
    assert after_calls("a", "b").streak is None
    assert after_calls("a", "b", "c").streak is not None


def test_repeated_results_make_none():
    assert after_calls("a", "b", "c", attempt=2).streak is None


def test_a_call_that_returns_ends_the_streak():
    calls = after_calls("a", "b", "c")
    with calls.in_thread("a"):
        assert list(calls.threads) == ["a"]
    assert (calls.streak, calls.threads) == (None, {})

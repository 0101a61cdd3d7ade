"""A test that waits in vain learns what has become of its processes."""

import pytest

from tests.support.receiver.fixtures.process import ReceiverProcess, message


def sections_after_failure(request):
    call = pytest.CallInfo.from_call(pytest.fail, "call")
    return request.node.ihook.pytest_runtest_makereport(item=request.node, call=call).sections


async def test_a_wait_for_a_line_ends_with_the_process():
    async with ReceiverProcess(variables={}, module="no_such_worker") as worker:
        with pytest.raises(AssertionError, match=r"exit code 1.*No module named"):
            await worker.logged(message("working"))


async def test_a_failure_shows_a_dead_process(request):
    async with ReceiverProcess(variables={}, module="no_such_worker") as worker:
        await worker.ended()
    ((title, log),) = (section for section in sections_after_failure(request) if "no_such_worker" in section[0])
    assert "exit code 1" in title
    assert "No module named" in log


async def test_the_cleanup_does_not_count_as_a_death(request):
    async with ReceiverProcess("import signal; signal.pause()", variables={}, module="timeit"):
        pass
    (title,) = (title for title, _ in sections_after_failure(request) if "timeit" in title)
    assert "exit code" not in title

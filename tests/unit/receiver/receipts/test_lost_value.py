"""The stand-in's `repr` is an error for the task, but not for the tools that show its variables."""

import asyncio
import io
import pdb  # noqa: T100
import pprint
import traceback
from dataclasses import dataclass

import pytest

from receiver.receipts.lost_value import lost_value


@dataclass
class Order:
    account: object


def fail(account, order):
    raise KeyError


@pytest.fixture
def failure():
    lost = lost_value(RuntimeError, None)
    with pytest.raises(KeyError) as caught:
        fail(lost, Order(lost))
    return caught.value


@pytest.mark.parametrize("show", [repr, pprint.pformat, lambda value: str([value]), lambda value: f"{Order(value)}"])
async def test_a_task_gets_no_text(show):
    with pytest.raises(RuntimeError):
        show(lost_value(RuntimeError, None))


def test_a_traceback_shows_it(failure):
    lines = traceback.TracebackException.from_exception(failure, capture_locals=True).format()
    assert "Order(account=<a return value" in "".join(lines)


def test_a_debugger_shows_it(failure):
    output = io.StringIO()
    debugger = pdb.Pdb(stdout=output, readrc=False)
    debugger.reset()
    debugger.setup(None, failure.__traceback__)
    debugger.onecmd("args")
    assert "account = <a return value" in output.getvalue()


async def test_a_future_can_hold_it():
    future = asyncio.get_running_loop().create_future()
    future.set_result(lost_value(RuntimeError, None))
    assert "finished" in repr(future)

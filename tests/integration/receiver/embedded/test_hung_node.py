"""The parent of an embedded node replaces it if it hangs."""

import os
import signal
import socket
from asyncio import to_thread

import httpx
import pytest
from structlog.testing import capture_logs

from receiver.embedded import liveness
from receiver.embedded.node import EmbeddedNode
from tests.support.processes.waiting import is_alive, until
from tests.support.receiver.fixtures.embedded import node_of


@pytest.mark.long
async def test_a_frozen_node_is_replaced(embedded, monkeypatch):
    node = EmbeddedNode(embedded.variables, background=False, log_level="WARNING", connections=2)
    try:
        await to_thread(node.start, lambda: False)
        with capture_logs() as log, monkeypatch.context() as patch:
            patch.setattr(liveness, "TICK_S", 0.02)
            os.kill(frozen := node_of(os.getpid()), signal.SIGSTOP)
            await until(lambda: not is_alive(frozen))
        assert log[0]["event"] == "the embedded node hangs"
        async with httpx.AsyncClient(timeout=60, trust_env=False) as client:
            assert (await client.get(f"{node.url}/readyz")).status_code == 200
    finally:
        await to_thread(node.stop)


def test_an_answer_after_many_ticks_is_enough(monkeypatch):
    def answer_late():
        if next(ticks) == liveness.MAX_TICKS // 2:
            with listener.accept()[0] as connection:
                requests.append(connection.recv(100))
                connection.sendall(b"HTTP/1.1 200 OK\r\n\r\n")
        return False

    ticks, requests = iter(range(liveness.MAX_TICKS)), []
    monkeypatch.setattr(liveness, "TICK_S", 0.01)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        assert not liveness.is_silent(listener.getsockname(), answer_late)
    assert requests


def test_the_start_of_a_successor_is_no_hang(monkeypatch):
    monkeypatch.setattr(liveness, "TICK_S", 0.01)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        assert not liveness.is_silent(listener.getsockname(), give_up=lambda: True)

"""Which address a connection goes to, in both event loops."""

from __future__ import annotations

import asyncio
import errno
import socket
from typing import TYPE_CHECKING, Any, TypeVar

import pytest
import uvloop

from orbit.network.connect import alternate, connect

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine

T = TypeVar("T")

V4, V6 = socket.AF_INET, socket.AF_INET6
NO_ROUTE = "127.0.0.4"


def _run(kind: type[asyncio.AbstractEventLoop], addresses: list[str], work: Callable[[], Coroutine[Any, Any, T]]) -> T:
    """Run `work` in a loop of this kind, in which host.test has these addresses."""

    class Loop(kind):  # type: ignore[valid-type, misc]  # - one of two classes
        async def getaddrinfo(self, host: Any, port: Any, **options: Any) -> Any:
            if host != "host.test":
                return await super().getaddrinfo(host, port, **options)
            return [(V4, socket.SOCK_STREAM, 6, "", (address, port)) for address in addresses]

        async def sock_connect(self, sock: socket.socket, address: Any) -> None:
            if address[0] == NO_ROUTE:
                raise OSError(errno.ENETUNREACH, "no route")
            await super().sock_connect(sock, address)

    with asyncio.Runner(loop_factory=Loop) as runner:
        return runner.run(work())


LOOPS = pytest.mark.parametrize("kind", [asyncio.SelectorEventLoop, uvloop.Loop])


def _listening(address: str, port: int = 0) -> socket.socket:
    listener = socket.create_server((address, port))
    listener.settimeout(20)
    return listener


def test_the_families_take_turns_and_the_first_stays_first() -> None:
    addresses = [(V6, "a"), (V6, "b"), (V4, "c"), (V6, "d"), (V4, "e")]
    assert alternate(addresses) == [(V6, "a"), (V4, "c"), (V6, "b"), (V4, "e"), (V6, "d")]
    assert alternate([]) == []


@LOOPS
def test_a_refused_address_is_followed_by_the_next_at_once(kind: type[asyncio.AbstractEventLoop]) -> None:
    with _listening("127.0.0.1") as listener:
        port = listener.getsockname()[1]
        link = _run(kind, ["127.0.0.3", "127.0.0.1"], lambda: connect("host.test", port))
        with link, listener.accept()[0]:
            assert link.getpeername() == ("127.0.0.1", port)
            assert link.gettimeout() == 0


@LOOPS
def test_without_any_answer_the_error_is_that_of_an_address_with_a_route(
    kind: type[asyncio.AbstractEventLoop],
) -> None:
    with _listening("127.0.0.1") as listener:
        port = listener.getsockname()[1]
    with pytest.raises(ConnectionRefusedError):
        _run(kind, [NO_ROUTE, "127.0.0.1"], lambda: connect("host.test", port))


@LOOPS
def test_cancelling_leaves_no_socket(kind: type[asyncio.AbstractEventLoop]) -> None:
    with socket.socket() as dark:
        dark.bind(("127.0.0.1", 0))
        dark.listen(0)
        port = dark.getsockname()[1]

        async def work() -> int:
            waiting = [asyncio.create_task(connect("host.test", port)) for _ in range(5)]
            done, rest = await asyncio.wait(waiting, timeout=0.5)
            for task in rest:
                task.cancel()
            await asyncio.wait(waiting)
            for task in done:
                task.result().close()
            return len(rest)

        # `filterwarnings = error` finds a socket that was not closed.
        assert _run(kind, ["127.0.0.1", "127.0.0.1"], work) > 0


def test_a_name_that_cannot_exist_is_an_unknown_name() -> None:
    for name in ("a" * 64 + ".test", "a..test"):
        with pytest.raises(socket.gaierror) as caught:
            asyncio.run(connect(name, 1))
        assert caught.value.errno == socket.EAI_NONAME

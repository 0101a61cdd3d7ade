"""An event loop that cancels a task while it hands a socket over, and then behaves like uvloop before 0.23."""

import asyncio
import socket

import uvloop


def descriptor_after_cancelling(work, *, only_tls=False):
    """Run `work` until it is cancelled. Return the descriptor that its socket would still close, or -1."""

    class Loop(uvloop.Loop):
        async def create_connection(self, *arguments, sock=None, **options):
            if sock is None or (only_tls and not options.get("ssl")):
                return await super().create_connection(*arguments, sock=sock, **options)
            twin = socket.socket(fileno=sock.fileno())  # a newer uvloop detaches this one instead
            asyncio.current_task().cancel()
            try:
                return await super().create_connection(*arguments, sock=twin, **options)
            finally:
                twin.detach()
                interrupted.put_nowait(sock)

    async def main():
        task = asyncio.create_task(work())
        link = await asyncio.wait_for(interrupted.get(), 60)
        task.cancel()
        await asyncio.wait([task])
        return link.detach()

    interrupted = asyncio.Queue()
    with asyncio.Runner(loop_factory=Loop) as runner:
        return runner.run(main())

"""A real MySQL Router, from Debian's package, in front of a server."""

from __future__ import annotations

import asyncio
import os
import socket
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from orbit.mysql.dsn import DSN, SSLMode, SSLOptions
from orbit.sandbox.mysql import debian
from orbit.sandbox.mysql.cache import Cache, cache_root
from tests.support.database.local import need_apt
from tests.support.processes.waiting import until
from tests.support.wire.tls import Authority

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable
    from pathlib import Path

# With PREFERRED, the fault proxy can be on the way to the server: it offers no TLS.
_TLS: Final = "client_ssl_mode=REQUIRED\nserver_ssl_mode=PREFERRED"
MODES: Final = {
    "plain": "client_ssl_mode=DISABLED\nserver_ssl_mode=DISABLED",
    "tls": _TLS,
    "sharing": f"{_TLS}\nconnection_sharing=1\nconnection_sharing_delay=0",
}


def _install(folder: Path) -> None:
    debian.install(folder, need_apt("mysql-router"), print, package="mysql-router")


def _listens(port: int) -> bool:
    with socket.socket() as link:
        return link.connect_ex(("127.0.0.1", port)) == 0


@asynccontextmanager
async def router(server: tuple[str, int], mode: str, folder: Path) -> AsyncIterator[Callable[[DSN], DSN]]:
    """Run a Router in one of `MODES`. Yields a function that leads a DSN through it."""
    root = await asyncio.to_thread(Cache(cache_root(os.environ)).keep, "programs/mysql-router", _install)
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    identity = Authority(folder)
    plugins = root / "usr/lib/mysqlrouter/plugin"
    (folder / "router.conf").write_text(f"""\
[DEFAULT]
plugin_folder={plugins}
runtime_folder={folder}
data_folder={folder}
logging_folder=
[connection_pool]
max_idle_server_connections={64 if mode == "sharing" else 0}
[routing:test]
bind_address=127.0.0.1
bind_port={port}
destinations={server[0]}:{server[1]}
routing_strategy=first-available
client_ssl_cert={identity.certificate}
client_ssl_key={identity.key}
{MODES[mode]}
""")
    loader, option, libraries, program = debian.with_loader(root, "usr/bin/mysqlrouter")
    libraries += f":{root / 'usr/lib/mysql-router'}:{plugins}"
    process = await asyncio.create_subprocess_exec(loader, option, libraries, program, "-c", folder / "router.conf")
    try:
        await until(lambda: process.returncode is not None or _listens(port))
        assert process.returncode is None, "the Router did not start"
        ssl = SSLOptions(mode=SSLMode.DISABLED if mode == "plain" else SSLMode.REQUIRED)
        yield lambda dsn: replace(dsn.with_host("127.0.0.1", port), ssl=ssl)
    finally:
        with suppress(ProcessLookupError):
            process.kill()
        await process.wait()

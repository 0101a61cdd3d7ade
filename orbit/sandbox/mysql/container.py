"""Way 2: MySQL in a Docker container, with testcontainers.

Only this module imports testcontainers and docker, and only when it checks this way.
"""

from __future__ import annotations

import secrets
import socket
import time
from contextlib import closing
from typing import TYPE_CHECKING, Any

import pymysql

from orbit.mysql.dsn import DSN
from orbit.sandbox.errors import SandboxError
from orbit.sandbox.mysql.mysqld import SETTINGS
from orbit.sandbox.mysql.ports import free_port
from orbit.sandbox.mysql.server import read_version
from orbit.sandbox.processes.child import STOP_DEADLINE_S

if TYPE_CHECKING:
    from collections.abc import Mapping

ENGINE_TIMEOUT_S = 5
START_DEADLINE_S = 180.0
_POLL_S = 0.1
_PORT = "3306/tcp"
_DEFAULT_ADDRESS = "unix:///var/run/docker.sock"


def engine_version(environ: Mapping[str, str]) -> str:
    """Return the version of the Docker engine. Raises SandboxError if none answers."""
    # Imported here because these are slow, and only in the sandbox extra. docker has no type hints.
    try:
        import docker  # type: ignore[import-untyped]
        from docker.errors import DockerException  # type: ignore[import-untyped]
        from testcontainers.core.docker_client import get_docker_host
    except ImportError as error:
        raise SandboxError("testcontainers (the sandbox extra) is not installed") from error
    address = environ.get("DOCKER_HOST") or get_docker_host() or _DEFAULT_ADDRESS
    try:
        _dial(address)
        client = docker.from_env(
            timeout=ENGINE_TIMEOUT_S,
            use_ssh_client=address.startswith("ssh://"),
            environment={**environ, "DOCKER_HOST": address},
        )
        with closing(client):
            return str(client.version()["Version"])
    except (DockerException, OSError) as error:
        raise SandboxError("no Docker engine answers") from error


def _dial(address: str) -> None:
    """Test a unix socket first, because docker's client does not close its socket if nothing answers."""
    if address.startswith("unix://"):
        with socket.socket(socket.AF_UNIX) as probe:
            probe.settimeout(ENGINE_TIMEOUT_S)
            probe.connect(address.removeprefix("unix://"))


def publish_address(host: str) -> str:
    """Return the address for the published port: loopback for a local engine, otherwise all addresses."""
    return "127.0.0.1" if host in {"localhost", "127.0.0.1"} else "0.0.0.0"  # noqa: S104 - a remote engine


class MySQLContainer:
    """One MySQL container. Its port stays the same after a restart. Synchronous."""

    def __init__(self, image: str) -> None:
        from testcontainers.core.container import DockerContainer  # slow

        self._password = secrets.token_urlsafe(18)
        self._container = DockerContainer(image, env={"MYSQL_ROOT_PASSWORD": self._password})
        # If the command starts with a dash, the image's entry point passes it to mysqld as options.
        self._container.with_command(list(SETTINGS))
        host = self._container.get_docker_client().host()
        # For mysqlclient and MySQL's own programs, "localhost" means a unix socket, and they ignore the port.
        self._host = "127.0.0.1" if host == "localhost" else host
        self._port = free_port()
        # Use a fixed port, because a port chosen by the engine changes when the container is restarted.
        published: dict[str, Any] = self._container.ports
        published[_PORT] = (publish_address(self._host), self._port)
        try:
            self._container.start()
            self._wait_until_ready()
        except BaseException as error:
            self.close()
            if isinstance(error, SandboxError) or not isinstance(error, Exception):
                raise
            # testcontainers and docker raise dozens of exception types. Any of them means that this way does not work.
            raise SandboxError(f"the engine cannot run {image} ({type(error).__name__}: {str(error)[:200]})") from error

    @property
    def pid(self) -> int | None:
        """The server's process id on this machine, or None if it is not running."""
        state = self._wrapped().attrs["State"]
        return int(state["Pid"]) or None

    @property
    def admin(self) -> DSN:
        """The root account, with a new password for each run."""
        return DSN(((self._host, self._port),), "root", self._password, None)

    def start(self) -> None:
        """Start the stopped server again, on the same port and data, and wait until it answers."""
        self._wrapped().start()
        self._wait_until_ready()

    def stop(self, *, deadline_s: float = STOP_DEADLINE_S) -> None:
        """Stop the server with SIGTERM, or with SIGKILL after the deadline."""
        self._wrapped().stop(timeout=int(deadline_s))

    def kill(self) -> None:
        """Send SIGKILL and wait until the server has ended."""
        container = self._wrapped()
        if container.attrs["State"]["Paused"]:
            container.unpause()  # a paused process cannot end
        if container.attrs["State"]["Running"]:
            container.kill()
            container.wait()

    def pause(self) -> None:
        """Pause the server: its sockets stay open, but it does not answer."""
        self._wrapped().pause()

    def resume(self) -> None:
        """Continue the server after `pause()`."""
        self._wrapped().unpause()

    def close(self) -> None:
        """Remove the container with its data. Does nothing when called again."""
        self._container.stop()

    def _wrapped(self) -> Any:
        container: Any = self._container.get_wrapped_container()
        container.reload()
        return container

    def _wait_until_ready(self) -> None:
        deadline = time.monotonic() + START_DEADLINE_S
        while True:
            try:
                # The image's entry point first runs a server without network access, to create the account.
                read_version(self.admin)
            except pymysql.MySQLError:
                container = self._wrapped()
                if not container.attrs["State"]["Running"]:
                    raise SandboxError(f"the container ended instead of starting:\n{_tail(container)}") from None
                if time.monotonic() > deadline:
                    raise SandboxError(
                        f"the container did not answer in {START_DEADLINE_S:.0f} s:\n{_tail(container)}"
                    ) from None
                time.sleep(_POLL_S)
            else:
                return


def _tail(container: Any) -> str:
    return str(container.logs(tail=20).decode(errors="replace"))

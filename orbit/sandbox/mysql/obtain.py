"""Get a real MySQL server in the first way that works, and report which one it was."""

from __future__ import annotations

import os
import shutil
from pathlib import Path
from typing import TYPE_CHECKING

from orbit.mysql.dsn import DSN, InvalidDSN
from orbit.sandbox.errors import NoMySQL, SandboxError
from orbit.sandbox.mysql import conda, container, debian, mysqld, reaper
from orbit.sandbox.mysql.cache import Cache, cache_root
from orbit.sandbox.mysql.server import MySQLServer, connect_existing, read_version
from orbit.sandbox.mysql.sources import DSN_VARIABLE, VERSION_VARIABLE, Finding, ServerSource, passed_over, plan, report
from orbit.sandbox.mysql.systems import helpful_command, system_names
from orbit.sandbox.mysql.versions import DEFAULT_SERIES, parse_version, version_to_download

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from orbit.sandbox.data import Data
    from orbit.sandbox.mysql.server import Control


def mysql_server(
    environ: Mapping[str, str] = os.environ,
    *,
    on_progress: Callable[[str], None] = lambda _: None,
    own: bool = False,
    data: Data | None = None,
) -> MySQLServer:
    """Get a server. Use it as a context manager.

    With `own`, the sandbox starts the server itself, so that tests can kill, pause and restart it. The server in the
    environment is then not used. If no way works, this raises NoMySQL, with the error of each way. With `data`, later
    starts take the way of the first, because another one would not have the databases.
    """
    obtain = _Provisioner(environ, on_progress, data)
    if data is not None and "way" in data.kept:
        way = ServerSource[data.kept["way"]]
        try:
            server = obtain.by(way)
        except SandboxError as error:
            raise SandboxError(f"the MySQL of {data.path} ({way.value}) cannot be used: {error}") from None
        on_progress(f"MySQL: {server.way}")
        return server
    chosen = plan(obtain.findings(own=own))
    said = dict(chosen.refused)
    for way in chosen.candidates:
        try:
            server = obtain.by(way)
        except SandboxError as error:
            said[way] = str(error)
            on_progress(f"{way.value} does not work: {error}")
        else:
            server.passed_over = passed_over(said, way)
            if data is not None:
                data.keep(way=way.name)
            on_progress(f"MySQL: {server.way}")
            return server
    # Installing something does not repair a wrong DSN. The command for a Linux installs Docker, which `data` rules out.
    names = [name for name in system_names() if data is None or name == "darwin"]
    raise NoMySQL(report(said, None if ServerSource.ENVIRONMENT in chosen.candidates else helpful_command(names)))


class _Provisioner:
    """Checks which ways are possible on this machine, and carries them out."""

    def __init__(
        self, environ: Mapping[str, str], on_progress: Callable[[str], None], data: Data | None = None
    ) -> None:
        self._data = data
        self._environ = environ
        self._on_progress = on_progress
        self._cache = Cache(cache_root(environ))
        self._version = environ.get(VERSION_VARIABLE, "").strip()
        if self._version and not all(part.isdecimal() for part in self._version.split(".")):
            raise SandboxError(f"{VERSION_VARIABLE} must be a version such as 8.4 or 8.4.2, not {self._version!r}")
        series = "" if data is None else data.kept.get("mysql_series", "")
        try:
            self._download = version_to_download(_numbers(self._version or series))
        except ValueError as error:
            raise SandboxError(f"{VERSION_VARIABLE} is {self._version}, but {error}") from None

    def findings(self, *, own: bool) -> dict[ServerSource, Finding]:
        """Check each way. Starts and downloads nothing."""
        if own:
            looks = {}
        elif self._environ.get(DSN_VARIABLE):
            # No other way is tried then, so there is no need to check the others.
            return {ServerSource.ENVIRONMENT: Finding(usable=True, says=f"{DSN_VARIABLE} is set")}
        else:
            looks = {ServerSource.ENVIRONMENT: Finding(usable=False, says=f"{DSN_VARIABLE} is not set")}
        if self._data is None:
            looks[ServerSource.DOCKER] = _look(lambda: f"Docker engine {container.engine_version(self._environ)}")
        else:
            looks[ServerSource.DOCKER] = Finding(usable=False, says="--data does not work with a container")
        looks[ServerSource.PATH] = _look(lambda: self._path_program().version.text)
        looks[ServerSource.DEBIAN] = self._look_at_apt()
        downloaded = self._cache.kept(conda.folder_name(self._download))
        looks[ServerSource.CONDA] = _look(lambda: str(downloaded or conda.client(self._environ)))
        return looks

    def by(self, way: ServerSource) -> MySQLServer:
        """Start a server in this way. Raises SandboxError if it does not work."""
        server = self._start(way)
        try:
            self._check_version(server.version)
        except SandboxError:
            server.close()
            raise
        return server

    def _check_version(self, text: str) -> None:
        wanted = _numbers(self._version)
        if parse_version(text).number[: len(wanted)] != wanted:
            raise SandboxError(f"it is MySQL {text}, but {VERSION_VARIABLE} is {self._version}")

    def _start(self, way: ServerSource) -> MySQLServer:
        match way:
            case ServerSource.ENVIRONMENT:
                if not self._environ.get(DSN_VARIABLE):
                    raise SandboxError(f"{DSN_VARIABLE} is not set")
                try:
                    dsn = DSN.parse(self._environ[DSN_VARIABLE], source=DSN_VARIABLE, require_database=False)
                except InvalidDSN as error:
                    raise SandboxError(str(error)) from error
                return connect_existing(dsn, way=way.value)
            case ServerSource.DOCKER:
                image = f"mysql:{self._download}"
                self._on_progress(f"starting {image} in a container")
                reaper.start()
                return _started(way, container.MySQLContainer(image))
            case ServerSource.PATH:
                program = self._path_program()
            case ServerSource.DEBIAN:
                program = self._debian_program()
            case ServerSource.CONDA:
                program = self._conda_program()
        self._check_version(program.version.text)  # saves the start of a wrong one
        # Another series would refuse the files, or upgrade them with no way back.
        series = self._data and self._data.kept.get("mysql_series")
        if series and not program.version.text.startswith(f"{series}."):
            raise SandboxError(f"it is MySQL {program.version.text}; install MySQL {series}, or name a new folder")
        return _started(way, mysqld.MysqldProcess(program, self._cache, self._data))

    def _path_program(self) -> mysqld.MysqldProgram:
        found = shutil.which("mysqld", path=self._environ.get("PATH", os.defpath))
        if found is None:
            raise SandboxError("not found")
        # mysqld looks for its files beside the path that it is called by. A version manager's shim needs its link.
        target = Path(found).resolve()
        return mysqld.identify((str(target) if target.name == "mysqld" else found,))

    def _look_at_apt(self) -> Finding:
        if _numbers(self._download) < DEFAULT_SERIES:  # saves the download of a wrong one
            return Finding(usable=False, says=f"it is newer than MySQL {self._download}")
        if self._cache.kept(debian.FOLDER) is not None:
            return Finding(usable=True, says="already downloaded")
        obstacle = debian.read_facts(self._environ).obstacle()
        return Finding(usable=obstacle is None, says=obstacle or "apt is available")

    def _debian_program(self) -> mysqld.MysqldProgram:
        command, options = debian.program(debian.fetch(self._cache, self._environ, self._on_progress))
        return mysqld.identify(command, options)

    def _conda_program(self) -> mysqld.MysqldProgram:
        root = self._cache.keep(
            conda.folder_name(self._download),
            lambda new: conda.install(new, self._download, self._environ, self._on_progress),
        )
        return mysqld.identify(*conda.program(root))


def _numbers(version: str) -> tuple[int, ...]:
    return tuple(int(part) for part in version.split(".") if part)


def _look(at: Callable[[], str]) -> Finding:
    try:
        return Finding(usable=True, says=at())
    except SandboxError as error:
        return Finding(usable=False, says=str(error))


def _started(way: ServerSource, control: Control) -> MySQLServer:
    version = read_version(control.admin).text
    host, port = control.admin.hosts[0]
    return MySQLServer(
        way=f"{way.value}: MySQL {version} at {host}:{port}", admin=control.admin, version=version, control=control
    )

"""A folder that stands for the hosts of the production guides, with the real nginx, openssl, pip and MySQL client.

Only `apt-get` and `systemctl` are replaced. Paths lead into the folder, and addresses to free ports on loopback.
"""

import os
import re
import shlex
import shutil
import signal
import socket
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

from orbit.mysql.dsn import DSN
from orbit.sandbox.mysql import debian
from orbit.sandbox.mysql.cache import Cache, cache_root
from orbit.sandbox.mysql.ports import free_port
from tests.support.checkout import ROOT
from tests.support.database.local import need_apt
from tests.support.processes.waiting import wait_until

_PATHS = re.compile(r"/opt/|/root/for-|/etc/(?:result-inbox|mysql|nginx|systemd)\b")
_SOURCES = ("pyproject.toml", "README.md", "LICENSE", "schema.sql", "orbit", "receiver", "receiver_alembic.py")


def debian_program(package: str, path: str) -> tuple[str, ...]:
    """Return the command for a program of a Debian package, which is unpacked into the sandbox's cache once."""
    root = Cache(cache_root(os.environ)).keep(
        f"programs/{package}",
        lambda folder: debian.install(folder, need_apt(package), print, package=package),
    )
    return debian.with_loader(root, path)


def _listens(port: int) -> bool:
    with socket.socket() as link:
        return link.connect_ex(("127.0.0.1", port)) == 0


class Host:
    """Runs commands as an administrator would, and units as systemd would. `stack` ends the processes."""

    def __init__(self, root: Path, admin: DSN, stack: ExitStack) -> None:
        self.root = root
        self.checkout = root / "checkout"
        self._stack = stack
        self._units: dict[str, subprocess.Popen[bytes]] = {}
        ((_, mysql_port),) = admin.hosts
        self._proxy_port = free_port()
        self._replacements = {
            "db.example.com:3306": f"127.0.0.1:{mysql_port}",
            "orbit.example.com:8443": f"127.0.0.1:{self._proxy_port}",
            "listen 8443": f"listen 127.0.0.1:{self._proxy_port}",
            "127.0.0.1:8080": f"127.0.0.1:{free_port()}",
            "127.0.0.1:9465": f"127.0.0.1:{free_port()}",
            "127.0.0.1:9464": f"127.0.0.1:{free_port()}",
            "127.0.0.1:9466": f"127.0.0.1:{free_port()}",
            "127.0.0.1:9480": f"127.0.0.1:{free_port()}",
            "127.0.0.1:9483": f"127.0.0.1:{free_port()}",
            "DNS:$name.example.com": "IP:127.0.0.1",
            "install -o mysql": "install",  # this MySQL runs as the user of the tests
        }
        for folder in ("checkout/deploy", "etc/mysql", "etc/nginx/conf.d", "etc/systemd/system"):
            (root / folder).mkdir(parents=True)
        for name in _SOURCES:
            subprocess.run(["cp", "-R", ROOT / name, self.checkout], check=True)
        for file in filter(Path.is_file, (ROOT / "deploy").iterdir()):
            (self.checkout / "deploy" / file.name).write_text(self._local(file.read_text()))
        login = f"--host=127.0.0.1 --port={mysql_port} --user={admin.user}"
        client, dump = (
            shlex.join(debian_program("mysql-client-core", f"usr/bin/{name}"))
            + f" --no-defaults --no-login-paths {login}"
            for name in ("mysql", "mysqldump")
        )
        password = f"MYSQL_PWD={shlex.quote(admin.password)}"
        # An administrator may use one shell for all steps, so a step gets the umask that the last one has left.
        (root / "umask").write_text("022")
        self._prelude = f"""
            umask $(cat {root}/umask)
            trap 'umask > {root}/umask' EXIT
            apt-get() {{ :; }}
            systemctl() {{ echo "$*" >> {root}/systemctl; }}
            python3() {{ {shlex.quote(sys.executable)} "$@"; }}
            mysql() {{ {password} {client} "$@"; }}
            mysqldump() {{ {password} {dump} "$@"; }}
            mariadb_dump() {{ {password} mariadb-dump --no-defaults {login} "$@"; }}
        """

    def _local(self, text: str) -> str:
        for old, new in self._replacements.items():
            text = text.replace(old, new)
        assert "example.com" not in text
        return _PATHS.sub(lambda found: f"{self.root}{found[0]}", text)

    def lend_installation(self) -> None:
        """Provide the commands of the tests' own environment, in place of a page's step that installs the package."""
        own, programs = Path(sys.executable).parent, self.root / "opt/result-inbox/bin"
        programs.mkdir(parents=True)
        (self.root / "etc/result-inbox").mkdir()
        # Python finds its environment by the path with which it was started, so links would not do.
        for name in ("python", "orbit", "orbit-admin", "receiver"):
            (programs / name).write_text(f'#!/bin/sh\nexec {shlex.quote(str(own / name))} "$@"\n')
            (programs / name).chmod(0o755)

    def run(self, commands: str) -> str:
        """Run commands in a new shell in the checkout, and return their output.

        What they ask of `systemctl` is done after the last command.
        """
        asked = self.root / "systemctl"
        asked.write_text("")
        variables = {name: value for name, value in os.environ.items() if not name.startswith(("ORBIT_", "RECEIVER_"))}
        # pip would compile thousands of modules. Python compiles those that are used, and keeps them for later steps.
        variables["PIP_COMPILE"] = "false"
        variables.pop("PYTHONDONTWRITEBYTECODE", None)
        done = subprocess.run(
            ["bash", "-e", "-o", "pipefail", "-c", self._prelude + self._local(commands)],
            cwd=self.checkout,
            env=variables,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == 0, f"{commands}\n{done.stdout}\n{done.stderr}"
        for line in asked.read_text().splitlines():
            match line.split():
                case ["enable", "--now", *names] | ["start", *names]:
                    for name in names:
                        self._start_unit(name)
                case ["disable", "--now", *names] | ["stop", *names]:
                    for name in names:
                        self._stop_unit(name)
                case ["restart", name]:
                    self._stop_unit(name)
                    self._start_unit(name)
                case ["reload", "nginx"]:
                    self._start_nginx()
                case _:
                    raise AssertionError(f"this test cannot do: systemctl {line}")
        return done.stdout

    def kill(self, unit: str) -> None:
        """End a running unit with SIGKILL. It is not restarted."""
        self._units[unit].kill()
        assert self._units[unit].wait(90) == -signal.SIGKILL

    def _spawn(self, command: list[str], variables: dict[str, str]) -> subprocess.Popen[bytes]:
        process = self._stack.enter_context(subprocess.Popen(command, env=variables, cwd="/", stdin=subprocess.DEVNULL))
        self._stack.callback(process.kill)
        return process

    def _stop_unit(self, name: str) -> None:
        self._units[name].terminate()
        assert self._units[name].wait(90) == 0

    def _start_unit(self, name: str) -> None:
        """Start a unit's command with only the variables and credentials that the unit gives it."""
        credentials = self.root / "credentials" / name
        shutil.rmtree(credentials, ignore_errors=True)
        credentials.mkdir(parents=True)
        unit = (self.root / f"etc/systemd/system/{name}.service").read_text().replace("%d", str(credentials))
        settings = re.findall(r"^(\w+)=(.*)$", unit, re.MULTILINE)
        assignments: list[str] = []
        for key, value in settings:
            if key == "LoadCredential":
                copy, _, source = value.partition(":")
                (credentials / copy).write_bytes(Path(source).read_bytes())
                (credentials / copy).chmod(0o400)
            elif key == "Environment":
                assignments += value.split()
            elif key == "EnvironmentFile" and (not value.startswith("-") or Path(value[1:]).exists()):
                assignments += Path(value.removeprefix("-")).read_text().splitlines()
        variables = dict(one.split("=", 1) for one in assignments)
        words = dict(settings)["ExecStart"].split()
        command = [re.sub(r"\$\{(\w+)\}", lambda found: variables[found[1]], word) for word in words]
        if ("Type", "notify") not in settings:
            self._units[name] = self._spawn(command, variables)
            return
        notices = self._stack.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM))
        notices.bind("")  # Linux chooses a free abstract address
        notices.settimeout(90)  # as long as systemd waits
        self._units[name] = self._spawn(
            command, variables | {"NOTIFY_SOCKET": "@" + notices.getsockname()[1:].decode()}
        )
        assert notices.recv(100) == b"READY=1"

    def _start_nginx(self) -> None:
        folder = self.root / "etc/nginx"
        kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
        temporary = " ".join(f"{kind}_temp_path {folder}/{kind};" for kind in kinds)
        (folder / "nginx.conf").write_text(
            f"daemon off; master_process off; pid {folder}/pid; events {{}}\n"
            f"http {{ access_log off; {temporary} include {folder}/conf.d/*.conf; }}\n"
        )
        command = [*debian_program("nginx", "usr/sbin/nginx"), "-e", "stderr", "-c", str(folder / "nginx.conf")]
        process = self._spawn(command, {})
        wait_until(lambda: process.poll() is not None or _listens(self._proxy_port), "nginx to listen")
        assert process.poll() is None, "nginx did not start"

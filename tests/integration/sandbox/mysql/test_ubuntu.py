"""The download on Ubuntu: the real apt, and a small signed archive in place of Ubuntu's."""

from __future__ import annotations

import os
import platform
import shutil
import subprocess
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread

import pytest

from orbit.sandbox.mysql import debian

pytestmark = pytest.mark.long

ARCHIVE = r"""
export GNUPGHOME="$(mktemp -d /tmp/gpg.XXXXXX)"  # short, because it holds a socket
trap 'gpgconf --kill gpg-agent; rm -rf "$GNUPGHOME"' EXIT
gpg --batch --passphrase '' --quick-generate-key archive ed25519
gpg --export >ubuntu-archive-keyring.gpg
umask 022
index=main/binary-$(dpkg --print-architecture) suite=ubuntu/dists/resolute
mkdir -p deb/DEBIAN deb/usr/sbin $suite/$index
echo 8.4 >deb/usr/sbin/mysqld
printf 'Package: mysql-server-core\nVersion: 8.4\nArchitecture: all\nDescription: none\n' >deb/DEBIAN/control
dpkg-deb --build deb ubuntu/a.deb
sum() { sha256sum <$1 | cut -d' ' -f1; }
printf 'Filename: a.deb\nSize: %s\nSHA256: %s\n' $(wc -c <ubuntu/a.deb) $(sum ubuntu/a.deb) |
  cat deb/DEBIAN/control - >$suite/$index/Packages
cd $suite
printf 'Suite: resolute\nComponents: main\nDate: %s\nSHA256:\n %s %s %s\n' "$(date -Ru)" \
  $(sum $index/Packages) $(wc -c <$index/Packages) $index/Packages | gpg --clearsign >InRelease
"""


@pytest.mark.medium
@pytest.mark.skipif(not (os.environ.get("CI") or all(map(shutil.which, ("apt-get", "gpg")))), reason="needs apt, gpg")
def test_mysql_comes_from_a_newer_release_on_the_same_mirror(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    subprocess.run(["sh", "-ec", ARCHIVE], cwd=tmp_path, check=True)
    (tmp_path / "program").mkdir()
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=tmp_path)) as mirror:
        (tmp_path / "sources.list").write_text(f"deb http://127.0.0.1:{mirror.server_port}/ubuntu noble main\n")
        (tmp_path / "apt.conf").write_text(
            f'Dir::Etc "{tmp_path}";\nDir::Cache "{tmp_path}";\nAcquire::http::Proxy "DIRECT";\n'
        )
        monkeypatch.setenv("APT_CONFIG", str(tmp_path / "apt.conf"))
        monkeypatch.setattr(platform, "freedesktop_os_release", lambda: {"ID": "ubuntu", "ID_LIKE": "debian"})
        monkeypatch.setattr(debian, "_KEYRING_FOLDER", tmp_path)
        Thread(target=mirror.serve_forever).start()
        try:
            facts = debian.read_facts(os.environ)
            assert facts.mirrors == (f"http://127.0.0.1:{mirror.server_port}/ubuntu",)
            debian.install(tmp_path / "program", facts, print)
        finally:
            mirror.shutdown()

    assert (tmp_path / "program/usr/sbin/mysqld").read_text() == "8.4\n"

"""A test of an unknown host name passes on a machine that reaches no name server."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.checkout import ROOT
from tests.support.processes.linux import need

OFFLINE = ("unshare", "--map-root-user", "--net")
TESTS = """
import socket, pytest

def test_names():
    assert socket.getaddrinfo("localhost", 1)
    with pytest.raises(socket.gaierror) as caught:
        socket.create_connection(("absent.invalid", 1))
    assert caught.value.errno == socket.EAI_NONAME
"""


@pytest.mark.medium
def test_a_reserved_name_is_unknown_without_a_network(tmp_path: Path) -> None:
    need("namespaces")
    if subprocess.run([*OFFLINE, "true"], check=False).returncode:
        pytest.skip("this user may not create a network namespace")
    (tmp_path / "test_names.py").write_text(TESTS)
    options = ("--disable-plugin-autoload", "-p", "tests.support.wire.reserved_names", "-c", "/dev/null")
    subprocess.run(
        [*OFFLINE, sys.executable, "-m", "pytest", *options, "--rootdir", tmp_path, tmp_path], cwd=ROOT, check=True
    )

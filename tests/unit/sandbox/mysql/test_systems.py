"""Each system gets a command of its own package manager."""

import pytest

from orbit.sandbox.mysql.systems import helpful_command


@pytest.mark.parametrize(
    ("names", "word"),
    [("darwin", "brew"), ("ubuntu debian", "apt-get"), ("rocky rhel fedora", "epel"), ("nixos", "_MYSQL_DSN=")],
)
def test_the_nearest_known_system_decides(names: str, word: str) -> None:
    assert word in helpful_command(names.split())

"""The tests that observe or disturb a program with something that only Linux has. Elsewhere, they are skipped."""

from __future__ import annotations

import sys

import pytest

# A feature, and the paths below tests/ that need it. After "::" comes a part of a test's name.
NEEDS = {
    "/proc": (
        "faults/process/test_start_signals.py",
        "faults/random",
        "integration/bench",
        "integration/sandbox/mysql/test_mysqld.py::by_the_servers_socket",
        "integration/server/run/test_connections.py",
        "integration/server/run/test_floods.py",
        "integration/toxiproxy/common/test_link.py",
        "unit/mysql/connection/test_account.py::user_without_a_name",
        "unit/sandbox/mysql/test_ports.py::outgoing_connections",
    ),
    "/dev/full": (
        "faults/process/test_ending.py::/dev/full",
        "integration/receiver/core/commands/test_output.py::/dev/full",
        "unit/runtime/process/test_streams.py::takes_nothing",
        "unit/runtime/test_output.py::full_device",
        "unit/test_launch.py::/dev/full",
    ),
    "LD_PRELOAD": (
        "faults/commit/test_consume_stalled.py",
        "faults/database/test_flush.py",
        "faults/database/test_store_server.py",
    ),
    "namespaces": ("faults/database/test_failover.py", "integration/sandbox/mysql/test_container.py"),
    "apt": ("integration/sandbox/mysql/test_mysqld.py::did_not_sign", "integration/sandbox/mysql/test_ubuntu.py"),
    "F_SETPIPE_SZ": ("faults/process/test_streams.py",),
    "CLOCK_BOOTTIME": ("integration/mysql/test_locks_and_kills.py::was_suspended",),
    "TCP_USER_TIMEOUT": ("integration/mysql/test_sessions.py::kernel_watches",),
    "127.0.0.2": ("integration/network/test_connect.py::second_address",),
    "systemd's sockets": ("unit/runtime/process/test_systemd.py", "integration/runtime/process/test_systemd.py"),
}


def need(feature: str) -> None:
    """Skip the running test, unless this is Linux."""
    if sys.platform != "linux":
        pytest.skip(f"needs Linux: {feature}")


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    for feature, places in NEEDS.items():
        for place in places:
            path, _, name = place.partition("::")
            if item.nodeid.startswith(f"tests/{path}") and name in f"{item.name} {_parameters(item)}":
                need(feature)


def _parameters(item: pytest.Item) -> list[str]:
    given = item.callspec.params.values() if hasattr(item, "callspec") else ()
    return [value for value in given if isinstance(value, str)]

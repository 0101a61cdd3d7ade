"""Which nodes a program can use."""

import tomllib
from pathlib import Path

import pytest

from orbit.protocol.version import VERSION, why_too_old


def test_the_announced_version_is_the_packages():
    project = tomllib.loads((Path(__file__).parents[3] / "pyproject.toml").read_text())["project"]
    assert project["version"] == VERSION


@pytest.mark.parametrize("announced", ["0.20.3", "0.20.0", "0.20.1rc1", "0.21.0", "0.100.0", "1.0.0"])
def test_a_node_of_the_same_minor_release_or_a_later_one_is_accepted(announced):
    assert why_too_old(announced, "0.20.3") is None


@pytest.mark.parametrize(
    ("announced", "named"),
    [("0.19.9", "0.19.9"), ("0.3.0+secret", "0.3.0"), (None, "0.13.0 or older"), ("secret", "0.13.0 or older")],
)
def test_an_earlier_node_is_refused_with_both_versions(announced, named):
    reason = why_too_old(announced, "0.20.3")
    assert named in reason
    assert "0.20.3" in reason
    assert "secret" not in reason

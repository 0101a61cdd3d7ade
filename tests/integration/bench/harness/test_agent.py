"""A process that is told what to do: its answers, and what is known when it fails."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

import pytest

from bench.harness.agent import Agent, AgentFailed

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.long


def test_a_failed_command_shows_the_end_of_the_log(tmp_path: Path) -> None:
    environ = os.environ | {"ORBIT_RECEIVER_DSN": "mysql://nobody@127.0.0.1:1/nothing"}
    with (
        Agent("bench.agents.handler", environ=environ, folder=tmp_path) as agent,
        pytest.raises(AgentFailed, match=r"the agent handler has ended\n(.*\n)*.*Can't connect"),
    ):
        agent.call("prepare", count=2, way="text")

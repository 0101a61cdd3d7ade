"""A trial of the benchmark `webhook`."""

import json

import pytest

from bench.benchmarks import webhook
from bench.harness.rounds import Run

pytestmark = pytest.mark.long


def test_only_one_case_connects_for_each_request(mysql, monkeypatch, capsys):
    monkeypatch.setenv("ORBIT_SANDBOX_MYSQL_DSN", mysql.admin.render())

    webhook.measure(Run("webhook", rounds=1, scale=0.01))  # fails unless each event has written one row

    lines = map(json.loads, capsys.readouterr().out.splitlines())
    reconnecting, persistent = (line for line in lines if line["unit"] == "statements")
    assert reconnecting["reference"] > persistent["reference"] == 1
    assert reconnecting["subject"] > persistent["subject"] > 1

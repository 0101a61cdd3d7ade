"""The length of a task's lease, as a setting of the node."""

import pytest
from click.testing import CliRunner

from orbit.mysql.times import DEFAULT_TIMES
from orbit.protocol.backoff import LEASED_CEILING_S
from orbit.protocol.limits import Limits
from orbit.runtime.settings import SettingsError
from orbit.sdk.runner.rules import renew_at
from orbit.server.run.cli import serve
from orbit.server.run.lease import limits_for


@pytest.mark.parametrize("variables", [{}, {"ORBIT_LEASE": ""}])
def test_only_an_embedded_node_has_a_longer_lease_by_default(variables):
    assert limits_for(variables, embedded=False) == Limits(task_lease_s=30)
    assert limits_for(variables, embedded=True) == Limits(task_lease_s=75)


def test_the_embedded_lease_outlasts_a_minute_that_begins_just_before_a_renewal():
    limits = limits_for({}, embedded=True)
    deadline = limits.task_lease_s - limits.local_margin_s
    # When MySQL is back, the node may still wait for a connection that hangs, and the worker then waits once more.
    assert renew_at(0.0, deadline) + 60 + DEFAULT_TIMES.connect_s + LEASED_CEILING_S < deadline


@pytest.mark.parametrize("embedded", [False, True])
@pytest.mark.parametrize(("text", "seconds"), [("10s", 10), ("2m30s", 150), ("1 hour", 3600)])
def test_the_variable_sets_the_lease_in_both_modes(embedded, text, seconds):
    assert limits_for({"ORBIT_LEASE": text}, embedded=embedded) == Limits(task_lease_s=seconds)


@pytest.mark.parametrize(
    ("text", "reason"),
    [("90", "has no unit"), ("9s", "between 10s and 1h"), ("61m", "between 10s and 1h"), ("-1s", "a duration such as")],
)
def test_a_wrong_lease_is_refused_with_its_name_and_the_rule(text, reason):
    with pytest.raises(SettingsError, match=f"^ORBIT_LEASE: .*{reason}"):
        limits_for({"ORBIT_LEASE": text}, embedded=True)
    for arguments, variables in ((["--lease", text], {}), ([], {"ORBIT_LEASE": text})):
        result = CliRunner().invoke(serve, arguments, env=variables)
        assert result.exit_code == 2
        assert "--lease" in result.stderr
        assert reason in result.stderr

"""What `orbit serve` refuses before it contacts anything."""

from __future__ import annotations

import pytest
from click.testing import CliRunner

from orbit.server.run.cli import serve


@pytest.mark.parametrize(("token", "reason"), [("", "is not set"), ("short", "must have at least 16 characters")])
def test_a_page_needs_a_token(token: str, reason: str) -> None:
    variables = {"ORBIT_MYSQL_DSN": "mysql://u:p@127.0.0.1:1/none", "ORBIT_PAGE_TOKEN": token}
    result = CliRunner().invoke(serve, ["--page", "127.0.0.1:0"], env=variables)
    assert result.exit_code == 2
    assert result.stderr.startswith(f"error: ORBIT_PAGE_TOKEN: {reason}")

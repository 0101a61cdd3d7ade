"""`orbit dev` reports a mistake in its arguments before it starts a server."""

import pytest
from click.testing import CliRunner

from orbit.sandbox.dev import dev


@pytest.mark.parametrize(
    ("arguments", "says"),
    [(["--app", "../shop.py"], "in the current folder or below it"), (["shop.py"], "write --app before it")],
)
def test_a_misplaced_app_is_a_usage_error(tmp_path, monkeypatch, arguments, says):
    (tmp_path / "shop.py").touch()
    (tmp_path / "below").mkdir()
    monkeypatch.chdir(tmp_path / "below")

    result = CliRunner().invoke(dev, arguments)

    assert (result.exit_code, says in result.output) == (2, True), result.output

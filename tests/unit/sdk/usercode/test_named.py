"""What a user reads when their module cannot be imported."""

import sys

import pytest

from orbit.sdk.usercode.named import NotFound, load_named

pytestmark = pytest.mark.lowest


@pytest.fixture
def said(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    (tmp_path / "broken_shop.py").write_text("def load():\n    None.private\n\n\nload()\n")

    def load():
        with pytest.raises(NotFound) as raised:
            load_named("broken_shop:app")
        return str(raised.value)

    return load


def test_by_default_only_the_class_and_the_line_are_shown(said, tmp_path):
    assert said() == f"cannot be imported: AttributeError at {tmp_path}/broken_shop.py:2"


@pytest.mark.parametrize("because", ["setting", "terminal"])
def test_the_whole_traceback_is_shown_on_request_and_at_a_terminal(said, monkeypatch, because):
    if because == "setting":
        monkeypatch.setenv("ORBIT_LOG_TRACEBACKS", "1")
    else:
        monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    text = said()
    assert all(part in text for part in ("line 5", "line 2", "'private'"))


@pytest.mark.parametrize(
    ("code", "part", "shown"),
    [
        ("App(concurrency=0)", "concurrency: from 1", True),
        ("App().task('a', max_retries=3)(print_it)", "max_retries", True),
        ("App().task('a', priority=10)(print_it)", "priority", True),
        ("raise ValueError('private')", "private", False),
        ("App().task('a', every_s=5, payload={'x': 1})(typed)", "private", False),
    ],
)
def test_only_our_own_errors_keep_their_text(said, tmp_path, code, part, shown):
    (tmp_path / "broken_shop.py").write_text(
        "import dataclasses\nfrom receiver import App\ndef print_it(payload): ...\n"
        "@dataclasses.dataclass\nclass Order:\n    def __post_init__(self): raise KeyError('private')\n"
        f"def typed(order: Order): ...\n{code}\n"
    )
    assert (part in said()) is shown

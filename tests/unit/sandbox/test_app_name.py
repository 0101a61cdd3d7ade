"""The file of `orbit dev --app`, or its folder, has the name of a module that is already imported."""

import sys
from pathlib import Path

import pytest

from orbit.sandbox.app import load_app, module_of
from orbit.sandbox.errors import SandboxError


@pytest.mark.parametrize(("name", "renamed"), [("queue.py", "queue.py"), ("time.py", "time.py"), ("json/a.py", "json")])
def test_the_name_is_given_as_the_cause(tmp_path, monkeypatch, name, renamed):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*sys.path])
    Path(name).parent.mkdir(exist_ok=True)
    Path(name).write_text("def on_result(transaction, event): ...")
    with pytest.raises(SandboxError, match=f"also the name of a module .*; rename {renamed}$"):
        load_app(module_of(Path(name)))

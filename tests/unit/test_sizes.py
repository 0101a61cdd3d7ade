"""`--size` divides the tests of CI, and loses none."""

import shutil
import subprocess
import sys

import pytest

from tests.support.checkout import ROOT

TESTS = """
import pytest

def test_plain(): ...

@pytest.mark.medium
def test_medium(): ...

@pytest.mark.long
def test_long(): ...

@pytest.mark.medium
@pytest.mark.long
def test_both(): ...
"""
FOLDERS = {"core": "tests/faults", "listed": "tests/unit/listed", "other": "tests/integration"}
MARKED_MEDIUM = {(folder, name) for folder in FOLDERS for name in ("medium", "both")}


@pytest.fixture
def project(tmp_path, monkeypatch):
    monkeypatch.delenv("PYTEST_ADDOPTS", raising=False)
    (tmp_path / "tests/support").mkdir(parents=True)
    (tmp_path / "tests/__init__.py").touch()
    for file in ("tests/support/checkout.py", "tests/support/sizes.py"):
        shutil.copy(ROOT / file, tmp_path / file)
    for name, folder in FOLDERS.items():
        (tmp_path / folder).mkdir(parents=True)
        (tmp_path / folder / f"test_{name}.py").write_text(TESTS)
    (tmp_path / "pytest.ini").write_text("[pytest]\nmarkers =\n  medium\n  long\n")
    (tmp_path / "tests/sizes.toml").write_text('inbox = ["tests/faults/test_core.py"]\nquick = ["tests/unit/l*"]\n')
    return tmp_path


def collect(project, size):
    plugins = ["--disable-plugin-autoload", "-p", "tests.support.sizes"]
    command = [sys.executable, "-m", "pytest", *plugins, "--collect-only", "--quiet", f"--size={size}"]
    return subprocess.run(command, cwd=project, capture_output=True, text=True, check=False)


@pytest.mark.parametrize(
    ("size", "expected"),
    [
        ("inbox", {("core", "plain")}),
        ("quick", {("core", "plain"), ("listed", "plain")}),
        ("medium", {("other", "plain"), *MARKED_MEDIUM}),
    ],
)
@pytest.mark.medium
def test_markers_take_precedence_over_the_list(project, size, expected):
    selected = {line for line in collect(project, size).stdout.splitlines() if "::" in line}
    assert selected == {f"{FOLDERS[folder]}/test_{folder}.py::test_{name}" for folder, name in expected}


@pytest.mark.medium
def test_a_stale_entry_is_refused(project):
    (project / "tests/faults").rename(project / "tests/moved")
    refused = collect(project, "quick")
    assert refused.returncode == pytest.ExitCode.USAGE_ERROR
    assert "names tests/faults/test_core.py, which does not exist" in refused.stderr


@pytest.mark.medium
@pytest.mark.parametrize("entry", ["tests/faults", "tests/faults/test_*.py"])
def test_an_entry_that_would_take_in_new_database_tests_is_refused(project, entry):
    (project / "tests/sizes.toml").write_text(f'inbox = []\nquick = ["{entry}"]\n')
    refused = collect(project, "quick")
    assert refused.returncode == pytest.ExitCode.USAGE_ERROR
    assert f"names {entry}, so new files there would be quick" in refused.stderr

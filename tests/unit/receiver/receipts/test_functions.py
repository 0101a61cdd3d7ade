"""A function only counts as gone if that is a fact, because its successor is then skipped."""

import subprocess
import sys
from importlib import import_module

import pytest

from receiver.receipts.functions import is_gone

WALLETS = "def credit():\n    def open_wallet():\n        pass\n"


@pytest.fixture
def wallets(tmp_path, monkeypatch):
    file = tmp_path / "wallets_of_a_deploy.py"
    file.write_text(WALLETS)
    monkeypatch.syspath_prepend(tmp_path)
    yield file
    sys.modules.pop(file.stem, None)


@pytest.mark.parametrize(
    ("identity", "gone"),
    [
        ("wallets_of_a_deploy:credit", False),
        ("wallets_of_a_deploy:credit.<locals>.open_wallet", False),
        ("wallets_of_a_deploy:debit", True),
        ("removed_module:credit", True),
        ("removed_package.wallets:credit", True),
    ],
)
def test_a_function_is_gone_if_its_module_lacks_it(wallets, identity, gone):
    assert is_gone(identity) is gone


def test_a_deploy_that_removes_the_files_of_a_running_worker_proves_nothing(wallets):
    import_module(wallets.stem)
    wallets.unlink()
    assert not is_gone("wallets_of_a_deploy:credit")


def test_a_script_has_its_functions(wallets):
    check = (
        "from receiver.receipts.functions import is_gone\nprint(is_gone('__main__:credit'), is_gone('__main__:debit'))"
    )
    wallets.write_text(WALLETS + check)
    printed = subprocess.run([sys.executable, wallets], capture_output=True, text=True, check=True).stdout
    assert printed.split() == ["False", "True"]

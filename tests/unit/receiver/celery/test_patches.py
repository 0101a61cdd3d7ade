"""The check for patches that miss their targets, against the installed libraries and changed copies of them."""

import re
import sys
from importlib import import_module
from importlib.util import spec_from_file_location
from pathlib import Path
from pkgutil import resolve_name
from types import SimpleNamespace

import pytest
from structlog.testing import capture_logs

from receiver.core.setup import StartRefused, patches

pytestmark = pytest.mark.lowest


@pytest.fixture(autouse=True)
def libraries(monkeypatch):
    monkeypatch.setitem(sys.modules, "celery_aio_pool", SimpleNamespace(build_async_tracer=print))
    for patch in patches.PATCHES:
        import_module(patch.target.partition(":")[0])


def reported():
    patches.report_missed.cache_clear()
    with capture_logs() as lines:
        patches.check_patches()
    return [(line["event"], line["target"]) for line in lines]


def test_the_installed_libraries_have_all_targets():
    assert reported() == []


def test_a_plugins_wrapper_is_no_miss(monkeypatch):
    monkeypatch.setattr("celery.app.trace.build_tracer", lambda: None)
    assert reported() == []


@pytest.mark.parametrize("patch", patches.PATCHES, ids=lambda patch: patch.target)
def test_a_renamed_target_is_reported(patch, monkeypatch, tmp_path):
    if not patches._exists(patch.owner):
        pytest.skip("this version needs no such patch")
    module_name, _, path = patch.target.partition(":")
    parent, _, name = path.rpartition(".")
    if patch.is_found is patches._exists:
        monkeypatch.delattr(resolve_name(f"{module_name}:{parent}"), name)
    else:
        module, copy = sys.modules[module_name], tmp_path / "changed.py"
        copy.write_text(re.sub(rf"\b{name}\b", "renamed", Path(module.__file__).read_text()))
        monkeypatch.setattr(module, "__spec__", spec_from_file_location(module_name, copy))
    assert reported() == [("patch misses its target", patch.target)]
    if patch.owner == "celery.app.trace":
        with pytest.raises(StartRefused, match="stopped task"):
            patches.require_write_guards()


def test_unreadable_code_does_not_pass(monkeypatch, tmp_path):
    name = "celery.app.autoretry"
    monkeypatch.setattr(sys.modules[name], "__spec__", spec_from_file_location(name, tmp_path / "gone.py"))
    assert reported() == [("patch not checked", f"{name}:_orig_run")]

"""Which folders `orbit dev --data` takes."""

import re

import pytest

from orbit.sandbox.data import open_data
from orbit.sandbox.errors import SandboxError


@pytest.mark.parametrize("name", [".gitkeep", ".DS_Store"])
def test_a_folder_with_only_a_placeholder_is_empty(tmp_path, name):
    (tmp_path / name).write_text("stays")
    with open_data(tmp_path) as data:
        data.keep(port="1")
    with open_data(tmp_path) as data:
        assert data.kept == {"port": "1"}
    assert (tmp_path / name).read_text() == "stays"


@pytest.mark.parametrize("name", [".env", ".gitignore", "订单.csv"])
def test_any_other_file_is_named_and_left_as_it_is(tmp_path, name):
    files = {".gitkeep": "", name: "mine"}
    for one, text in files.items():
        (tmp_path / one).write_text(text)
    with pytest.raises(SandboxError, match=re.escape(name)), open_data(tmp_path):
        pass
    assert {one.name: one.read_text() for one in tmp_path.iterdir()} == files

"""Settings: what a variable or a secret's file may hold, and that no error repeats it."""

from __future__ import annotations

import os
import stat
from pathlib import Path

import pytest

from orbit.files import SECRET_FILE_BYTES, refusal
from orbit.runtime.settings import Environment, SettingsError


def secret_file(directory: Path, content: bytes, mode: int = 0o600) -> str:
    path = directory / "secret"
    path.write_bytes(content)
    path.chmod(mode)
    return str(path)


def test_text_prefers_the_variable_over_the_default() -> None:
    environment = Environment({"NAME": "set"})
    assert environment.text("NAME", "default") == "set"
    assert environment.text("OTHER", "default") == "default"


def test_an_empty_variable_counts_as_not_set() -> None:
    environment = Environment({"NAME": ""})
    assert environment.optional("NAME") is None
    assert environment.text("NAME", "default") == "default"
    assert environment.optional_secret("NAME") is None


def test_a_missing_text_names_its_variable() -> None:
    with pytest.raises(SettingsError) as raised:
        Environment({}).text("ORBIT_URL")
    assert str(raised.value) == "ORBIT_URL: is not set"
    assert raised.value.variable == "ORBIT_URL"


def test_a_missing_secret_names_both_ways_to_give_it() -> None:
    with pytest.raises(SettingsError, match=r"^ORBIT_TOKEN: is not set; set it or ORBIT_TOKEN_FILE$"):
        Environment({}).secret("ORBIT_TOKEN")


def test_a_secret_comes_from_its_variable() -> None:
    assert Environment({"ORBIT_TOKEN": "abc"}).secret("ORBIT_TOKEN") == "abc"


@pytest.mark.parametrize(
    ("text", "read"),
    [("abc", "abc"), ("abc\n", "abc"), ("abc\r\n", "abc"), (" abc ", " abc "), ("Zoë 'n' \"x\"y", "Zoë 'n' \"x\"y")],
)
def test_a_variable_and_a_file_lose_the_line_end_at_their_end_and_nothing_else(
    tmp_path: Path, text: str, read: str
) -> None:
    assert Environment({"ORBIT_TOKEN_FILE": secret_file(tmp_path, text.encode())}).secret("ORBIT_TOKEN") == read
    assert Environment({"ORBIT_TOKEN": text}).secret("ORBIT_TOKEN") == read
    assert Environment({"ORBIT_URL": text}).text("ORBIT_URL") == read


@pytest.mark.parametrize(
    ("text", "kind"),
    [
        ("hidden\n\nmore", "contains a line end"),
        ("hid\r\nden", "contains a line end"),
        ("hidden\t", "contains a tab"),
        ("hid\ufeffden", "contains a byte order mark"),
        ("hidden\u00a0", "contains a non-breaking space"),
        ("hid\u200bden", "contains an invisible character"),
        ("hid\x00den", "contains a control character"),
        ('"hidden"', "is in quotes"),
        ("'hidden'\n", "is in quotes"),
    ],
)
def test_a_character_that_is_there_by_mistake_is_named_without_its_neighbours(
    tmp_path: Path, text: str, kind: str
) -> None:
    for variables, named in (
        ({"ORBIT_TOKEN": text}, "ORBIT_TOKEN"),
        ({"ORBIT_TOKEN_FILE": secret_file(tmp_path, text.encode())}, "ORBIT_TOKEN_FILE"),
    ):
        with pytest.raises(SettingsError, match=f"^{named}: .*{kind}; remove") as raised:
            Environment(variables).secret("ORBIT_TOKEN")
        assert "hid" not in str(raised.value)


def test_a_variable_that_is_not_utf_8_is_refused() -> None:
    with pytest.raises(SettingsError, match=r"^ORBIT_URL: contains a byte that is not UTF-8; remove it$"):
        Environment({"ORBIT_URL": os.fsdecode(b"a\xff")}).text("ORBIT_URL")


@pytest.mark.parametrize(
    ("owner", "user", "mode", "best"),
    [
        (7, 7, 0o600, None),
        (7, 7, 0o400, None),
        (7, 7, 0o640, 600),
        (0, 7, 0o640, None),
        (0, 7, 0o440, None),
        (0, 7, 0o660, 640),
        (0, 7, 0o644, 640),
        (0, 0, 0o640, 600),
        (8, 7, 0o640, 600),
    ],
)
def test_a_group_may_read_only_the_files_of_root(owner: int, user: int, mode: int, best: int | None) -> None:
    status = os.stat_result((stat.S_IFREG | mode, 0, 0, 1, owner, 7, 3, 0, 0, 0))
    reason = refusal("/etc/orbit/token", status, user=user)
    if best is None:
        assert reason is None
    else:
        assert reason is not None
        assert reason.endswith(f": /etc/orbit/token has mode {mode:04o}; use chmod {best}")


def test_both_ways_at_once_are_refused(tmp_path: Path) -> None:
    environment = Environment({"ORBIT_TOKEN": "a", "ORBIT_TOKEN_FILE": secret_file(tmp_path, b"b")})
    with pytest.raises(SettingsError, match="both set"):
        environment.secret("ORBIT_TOKEN")


@pytest.mark.parametrize("mode", [0o640, 0o604, 0o620, 0o602, 0o610, 0o644])
def test_a_secret_file_open_to_others_is_refused(tmp_path: Path, mode: int) -> None:
    environment = Environment({"ORBIT_TOKEN_FILE": secret_file(tmp_path, b"hidden-value", mode)})
    with pytest.raises(SettingsError, match="others than its owner") as raised:
        environment.secret("ORBIT_TOKEN")
    assert "hidden-value" not in str(raised.value)


def test_a_read_only_secret_file_is_accepted(tmp_path: Path) -> None:
    assert Environment({"ORBIT_TOKEN_FILE": secret_file(tmp_path, b"abc", 0o400)}).secret("ORBIT_TOKEN") == "abc"


@pytest.mark.parametrize(
    ("content", "reason"),
    [
        (b"", "is empty"),
        (b"\n", "is empty"),
        (b"\xff", "not UTF-8"),
        (b"a" * (SECRET_FILE_BYTES + 1), "larger"),
    ],
)
def test_a_secret_file_without_a_secret_is_refused(tmp_path: Path, content: bytes, reason: str) -> None:
    environment = Environment({"ORBIT_TOKEN_FILE": secret_file(tmp_path, content)})
    with pytest.raises(SettingsError, match=reason) as raised:
        environment.secret("ORBIT_TOKEN")
    assert raised.value.variable == "ORBIT_TOKEN_FILE"


def test_a_path_that_is_no_regular_file_is_refused_at_once(tmp_path: Path) -> None:
    fifo = tmp_path / "fifo"
    os.mkfifo(fifo, 0o600)
    for path, reason in (
        (fifo, "regular file"),
        (tmp_path / "missing", "cannot be read"),
        (tmp_path, "cannot be read"),
    ):
        with pytest.raises(SettingsError, match=reason):
            Environment({"ORBIT_TOKEN_FILE": str(path)}).secret("ORBIT_TOKEN")


def test_the_repr_shows_no_variable() -> None:
    assert repr(Environment({"ORBIT_TOKEN": "hidden-value"})) == "Environment(…)"

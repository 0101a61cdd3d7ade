"""The file of `orbit dev --app` and its `schema`, as people save and type them."""

import sys

import pytest

from orbit.sandbox.app import check_source, load_app, run_schema
from orbit.sandbox.errors import SandboxError
from orbit.sandbox.sql import run_sql

CREATE = "CREATE TABLE orders (state TEXT);"
INSERT = "INSERT INTO orders VALUES ('a\xa0b');"


@pytest.fixture
def dsn(receiver_dsns):
    return receiver_dsns.admin


@pytest.mark.parametrize("source", ["x = 'é'\r\n".encode("utf-8-sig"), "# coding: cp1252\nx = 'é'".encode("cp1252")])
def test_what_python_imports_passes_the_check_and_does_not_run(tmp_path, source):
    (tmp_path / "app.py").write_bytes(source + b"\nassert x is 1")
    check_source(tmp_path / "app.py")


@pytest.mark.parametrize(
    ("source", "says"),
    [
        ("from receiver import App\none, two = App(), App()", r"several Apps \(one, two\)"),
        ("on_results = 1", "`on_result`"),
    ],
)
def test_a_file_must_make_clear_what_to_run(tmp_path, monkeypatch, source, says):
    (tmp_path / "unclear_app.py").write_text(source)
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    with pytest.raises(SandboxError, match=says):
        load_app("unclear_app")
    del sys.modules["unclear_app"]


@pytest.mark.parametrize("schema", [f"\ufeff{CREATE}\r\n{INSERT} -- done\r\n", f"{CREATE} BEGIN; {INSERT} COMMIT"])
def test_a_schema_stores_its_rows_unchanged(dsn, schema):
    run_schema(schema, dsn)
    assert list(run_sql(dsn, "SELECT state FROM orders")) == [["state"], ["a\xa0b"]]


def test_a_schema_can_still_be_blank(dsn):
    run_schema("\n  \n", dsn)


@pytest.mark.parametrize(
    ("schema", "says"),
    [
        (CREATE.replace(" ", "\xa0"), "NO-BREAK SPACE"),
        (CREATE.replace(";", "\uff1b") + INSERT, "FULLWIDTH SEMICOLON"),
        (f"{CREATE} INSERT INTO orders VALUES (\u2018a\u2019)", "QUOTATION MARK"),
        (f"{CREATE}\nDELIMITER //\nSELECT 1//", "remove the DELIMITER"),
        (f"{CREATE} BEGIN; {INSERT}", "COMMIT"),
        (f"SET autocommit = 0; {CREATE} {INSERT} SELECT 1", "COMMIT"),
    ],
)
def test_a_cause_that_mysql_does_not_show_is_named(dsn, schema, says):
    with pytest.raises(SandboxError, match=says):
        run_schema(schema, dsn)

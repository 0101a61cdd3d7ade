"""The parsers with the seeds of `nox -s fuzz_guided`, and with inputs next to them: cut off, or with one other byte."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Never

import pytest

from orbit.protocol.json import strict
from orbit.protocol.session.machine import Requested
from tests.support.fuzz import targets
from tests.support.fuzz.targets import TARGETS
from toxiproxy.mysql.session import MySQLSession
from toxiproxy.websocket.stream import MessageReader

if TYPE_CHECKING:
    from collections.abc import Iterator

PLACES = 24
"""So many places of each seed are changed."""


def neighbours(seed: bytes) -> Iterator[bytes]:
    yield seed
    for at in range(0, len(seed), max(1, len(seed) // PLACES)):
        yield seed[:at]
        yield seed[:at] + bytes([seed[at] ^ 0x20]) + seed[at + 1 :]
        yield seed[:at] + b"\xff" + seed[at:]


def failures(name: str, seeds: list[bytes]) -> list[str]:
    """The names of the exceptions that the target raises for these seeds and their neighbours."""
    raised = []
    for seed in seeds:
        for data in neighbours(seed):
            try:
                TARGETS[name].run(data)
            except Exception as error:  # noqa: BLE001 - any exception is a failure
                raised.append(type(error).__name__)
    return raised


@pytest.mark.parametrize("name", TARGETS)
def test_what_is_near_a_valid_input_is_read_rightly_or_refused(name: str) -> None:
    assert failures(name, TARGETS[name].seeds()) == []


def breaks(*_: object, **__: object) -> Never:
    raise IndexError


@pytest.mark.parametrize(
    ("name", "where", "attribute", "wrong", "raised"),
    [
        ("json", strict, "canonical", lambda _: b"1", "AssertionError"),
        ("events", targets, "without_result", lambda text: text, "AssertionError"),
        ("frames", Requested, "__init__", breaks, "IndexError"),
        ("mysql", MySQLSession, "from_server", breaks, "IndexError"),
        ("mysql", MySQLSession, "idle", True, "AssertionError"),
        ("mysql", MySQLSession, "idle", False, "AssertionError"),
        ("sql", targets, "literal", lambda text: f"'{text}'", "AssertionError"),
        ("websocket", MessageReader, "feed", breaks, "IndexError"),
    ],
)
def test_a_parser_with_a_mistake_is_noticed(
    monkeypatch: pytest.MonkeyPatch, name: str, where: Any, attribute: str, wrong: Any, raised: str
) -> None:
    seeds = TARGETS[name].seeds()
    monkeypatch.setattr(where, attribute, wrong)
    assert raised in failures(name, seeds)

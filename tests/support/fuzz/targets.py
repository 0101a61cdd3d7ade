"""The parsers for bytes that others have written, each as a function of arbitrary bytes, with seeds to begin with.

A target returns if the input was refused as it should be, or was read correctly. Everything else is an exception: of
another type than the parser promises, or an AssertionError about what it has read.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from functools import cache
from types import MappingProxyType
from typing import Final, NamedTuple

from orbit.mysql.literals import Unsendable, literal
from orbit.protocol.errors import InvalidJSON, ProtocolError
from orbit.protocol.events.event import Event
from orbit.protocol.json import strict
from orbit.protocol.limits import Limits
from orbit.protocol.session.machine import Requested
from receiver.core.records.body import BodyState, classify_body, without_result
from tests.support.contract.pages import DOCS
from tests.support.wire import conversations, worker_conversations
from tests.support.wire.conversations import Pair, ident
from tests.support.wire.events import event_bytes
from tests.support.wire.worker_conversations import WorkerPair
from toxiproxy.common.errors import ProtocolViolation
from toxiproxy.mysql import sql
from toxiproxy.mysql.packets import PacketReader, encode
from toxiproxy.mysql.session import Command, MySQLSession
from toxiproxy.websocket.stream import HeadReader, MessageReader

LIMITS: Final = Limits()
VERSION: Final = 90_704


class Target(NamedTuple):
    """A parser, and valid inputs."""

    run: Callable[[bytes], None]
    seeds: Callable[[], list[bytes]]


def read_json(data: bytes) -> None:
    """What is accepted, the standard library accepts with the same value, and canonical text is stable."""
    try:
        value = strict.parse(data, max_bytes=LIMITS.frame_bytes)
    except InvalidJSON as error:
        refusal = error
    else:
        _check_json(data, value)
        return
    assert 0 <= refusal.offset <= len(data)


def _check_json(data: bytes, value: strict.Value) -> None:
    text = strict.canonical(value)
    assert strict.canonical(strict.parse(text, max_bytes=2 * LIMITS.frame_bytes)) == text
    assert json.loads(text, parse_int=str, parse_float=str) == json.loads(data, parse_int=str, parse_float=str)


def read_event(data: bytes) -> None:
    """An event is the same after it was stored, and is still recognised after its result was removed."""
    try:
        event = Event.parse(data)
    except ProtocolError:
        return
    assert Event.parse(event.text.encode()) == event
    assert classify_body(event.text, event.sha256) is BodyState.WHOLE
    shorter = without_result(event.text)
    if shorter is not None:
        assert classify_body(shorter, event.sha256) is BodyState.PRUNED
        assert without_result(shorter) is None


@cache
def _pairs() -> tuple[Pair, WorkerPair]:
    """Open sessions of both subprotocols, each with a request in flight. A message that is refused changes nothing."""
    events, worker = Pair().opened(), WorkerPair().opened()
    events.client.request("event.ack", conversations.ack(1), ident(1))
    worker.client.request("task.start", worker_conversations.attempt(), ident(1))
    return events, worker


def read_frames(data: bytes) -> None:
    """Both sides of both subprotocols. What a server has read is written back with the same meaning."""
    for pair in _pairs():
        with suppress(ProtocolError):
            pair.client.receive(data)
            _pairs.cache_clear()
        with suppress(ProtocolError):
            request = pair.server.receive(data)
            _pairs.cache_clear()
            if isinstance(request, Requested):
                assert type(request.body).parse(request.body.to_body()) == request.body


def _frames() -> list[bytes]:
    events, worker = Pair().opened(), WorkerPair().opened()
    attempt = worker_conversations.attempt()
    requests = [
        events.client.request("event.ack", conversations.ack(1, 2), ident(1)),
        events.client.request("event.release", conversations.release(3), ident(2)),
        events.client.request("consumer.capacity", conversations.capacity(2), ident(3)),
        worker.client.request("task.start", attempt, ident(1)),
        worker.client.request("task.finish", worker_conversations.success(attempt), ident(2)),
        worker.client.request("worker.capacity", worker_conversations.capacity(2), ident(3)),
    ]
    pushes = [
        events.server.push("event.deliver", conversations.delivery(), ident(9)),
        worker.server.push("task.assign", worker_conversations.assignment(), ident(9)),
    ]
    answers = []
    for pair, data in [(events, one) for one in requests[:3]] + [(worker, one) for one in requests[3:]]:
        request = pair.server.receive(data)
        assert isinstance(request, Requested)
        answer_to = conversations.answer_to if pair is events else worker_conversations.answer_to
        answers.append(pair.server.reply(request.message_id, answer_to(request)))
    return requests + pushes + answers


def read_mysql(data: bytes) -> None:
    """Both directions of a connection. The session is idle exactly when each request has had its one round trip.

    A piece begins with a byte: its direction, and its length from 0 to 127.
    """
    session, ends, requests = MySQLSession(), (PacketReader(), PacketReader()), 0
    with suppress(ProtocolViolation):
        while data:
            from_client, size = data[0] & 1, data[0] >> 1
            piece, data = data[1 : 1 + size], data[1 + size :]
            for packet in ends[from_client].feed(piece):
                seen = (session.from_client if from_client else session.from_server)(packet)
                if isinstance(seen, Command) and seen.expects_reply:
                    requests += 1
                assert session.round_trips <= requests
                assert session.idle == (session.round_trips == requests)


def _mysql() -> list[bytes]:
    greeting = b"\x0a9.7.4\x00" + b"\x2a\x01\x00\x00" + b"abcdefgh\x00" + b"\xff\xf7\xff\x02\x00\xff\xdf"
    greeting += b"\x15" + bytes(10) + b"ijklmnopqrst\x00caching_sha2_password\x00"
    login = (0x200).to_bytes(4, "little") + bytes(28) + b"user\x00\x00"
    ok, began, rows = (
        b"\x00\x00\x00\x02\x00\x00\x00",
        b"\x00\x01\x00\x01\x00\x00\x00",
        (b"\x01", b"\x03def", b"\xfe\x00\x00\x01\x00"),
    )
    begin = [(0, greeting), (1, login), (0, ok)]
    talks = [
        [(1, b"\x03INSERT INTO t VALUES (1)"), (0, began), (1, b"\x03COMMIT"), (0, ok)],
        [
            (1, b"\x03SELECT 1"),
            *((0, part) for part in rows),
            (0, b"\x011"),
            (0, rows[-1]),
            (1, b"\x03ROLLBACK"),
            (0, ok),
        ],
        [(1, b"\x16SELECT ?"), (0, b"\x00\x01" + bytes(10)), (1, b"\x0e"), (0, ok)],
        [(1, b"\x03SELECT"), (0, b"\xff\xbd\x04#40001x"), (1, b"\x11user\x00"), (0, ok), (1, b"\x01")],
    ]
    return [b"".join(_pieces(begin + talk)) for talk in talks]


def _pieces(talk: list[tuple[int, bytes]]) -> Iterator[bytes]:
    for number, (from_client, payload) in enumerate(talk):
        wire = encode(payload, number)
        for start in range(0, len(wire), 127):
            piece = wire[start : start + 127]
            yield bytes([from_client | len(piece) << 1]) + piece


def read_sql(data: bytes) -> None:
    """The name of a statement never has other text. A value that this project writes stays inside of its quotes."""
    for backslash_escapes in (True, False):
        found = sql.read(data, server_version=VERSION, backslash_escapes=backslash_escapes)
        assert found.effects
        assert found.name in _sql_names()
    with suppress(UnicodeDecodeError, Unsendable):
        text = data.decode()
        written = f"INSERT INTO t VALUES ({literal(text)}, 1)".encode()
        code = sql._split(written, server_version=VERSION, backslash_escapes=False)
        assert code == ["INSERT INTO t VALUES ('', 1)"]


@cache
def _sql_names() -> frozenset[str]:
    forms = {name for _, name, _ in sql._FORMS}
    return sql._NAMES | forms | {"MULTI", "EMPTY", "OTHER"}


def read_websocket(data: bytes) -> None:
    """Headers, and messages in pieces of any size. The messages have exactly the bytes that arrived."""
    with suppress(ProtocolViolation):
        HeadReader().feed(data)
    size, data = 1 + (data[:1] or b"\x00")[0], data[1:]
    for masked in (True, False):
        reader, raw = MessageReader(masked=masked), b""
        with suppress(ProtocolViolation):
            for start in range(0, len(data), size):
                raw += b"".join(message.raw for message in reader.feed(data[start : start + size]))
        assert len(raw) <= len(data)


def _json_of_pages() -> list[bytes]:
    """Every JSON example of the documentation."""
    pages = sorted([*DOCS.rglob("*.md"), *DOCS.parent.glob("tests/contract/*.md")])
    blocks = (page.read_text("utf-8").split("```json")[1:] for page in pages)
    return [block.partition("\n")[2].partition("```")[0].encode() for found in blocks for block in found]


def _websocket() -> list[bytes]:
    text = b'{"type":"ack"}'
    return [
        b"\x05" + b"\x81" + bytes([len(text)]) + text,
        b"\xff" + b"\x81" + bytes([128 | len(text)]) + bytes(4) + text,
        b"\x01" + b"\x01\x02{}" + b"\x89\x00" + b"\x80\x00" + b"\x88\x02\x03\xe8",
        b"GET /v1/events HTTP/1.1\r\nUpgrade: websocket\r\n\r\n",
    ]


def _statements() -> list[bytes]:
    return [
        b"/*!80000 COMMIT */; SELECT 'a''b\\' -- c\n, `d`",
        b"START TRANSACTION # x\n",
        b"/* ; */ commit work; rollback to a",
        "it's \U0001f600 \\".encode(),
    ]


TARGETS: Final[Mapping[str, Target]] = MappingProxyType(
    {
        "json": Target(read_json, lambda: [*_json_of_pages(), b'{"a":1,"\\u0061":2}', b'["\\ud83d\\ude00",-0,1E+5]']),
        "events": Target(
            read_event,
            lambda: [
                event_bytes(),
                event_bytes(result={"a": [1, "x"]}),
                event_bytes(event_type="task.failed", attempt_id=ident(1), effect_uncertain=True),
            ],
        ),
        "frames": Target(read_frames, _frames),
        "mysql": Target(read_mysql, _mysql),
        "sql": Target(read_sql, _statements),
        "websocket": Target(read_websocket, _websocket),
    }
)

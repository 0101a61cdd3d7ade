"""The published schema of pulse.events.v1 and the code give one verdict on every frame and every event.

The corpus is made from the schema; every keyword of it is violated at least once. One difference is meant: some rules
show in bytes only. Those cases are listed one by one below.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import Any

import pytest

from orbit.protocol import schemas
from orbit.protocol.errors import InvalidValue, ProtocolError
from orbit.protocol.events import frames as event_frames
from orbit.protocol.events.event import Event
from orbit.protocol.events.leases import SetAck
from orbit.protocol.events.verdicts import BATCH_MAX, SET_MAX
from orbit.protocol.json.strict import parse
from orbit.protocol.json.values import Secret, parse_counter, parse_id
from orbit.protocol.session.machine import ClientSession, Hello, Requested, ServerSession
from tests.support.contract.corpus import SchemaCorpus
from tests.support.contract.verdicts import CLIENT, SERVER, Verdicts, frame_in, id_in, takes
from tests.support.wire.conversations import CONSUMER, NOW, QUEUE, SECRET, SESSION, SUBSCRIPTION, ident

SCHEMA = Path(schemas.__file__).with_name("events.schema.json")
CORPUS = SchemaCorpus(SCHEMA)
EVENT = "#/$defs/event"
TASK_MEMBERS = "#/$defs/taskMembers"
DEFINITIONS = (CLIENT, SERVER, EVENT)
HELLO_ID = ident(0xA0)


# --- The code's verdict ------------------------------------------------------


@cache
def code_accepts(definition: str, data: bytes) -> bool:
    """Whether some conversation exists in which the code accepts these bytes."""
    if definition == EVENT:
        try:
            Event.parse(data)
        except ProtocolError:
            return False
        return True
    frame = frame_in(data)
    match frame:
        case {"body": {"deliveries": [_, *_] as heads, "events": [_, *_] as events}} if len(heads) != len(events):
            # No schema can compare two lengths. The code refuses this, and is asked about the rest.
            assert not any(takes(session, data) for session in _clients(frame))
            short, long = sorted((heads, events), key=len)
            short += short[:1] * (len(long) - len(short))
            data = json.dumps(frame).encode()
    return any(takes(session, data) for session in (_servers(frame) if definition == CLIENT else _clients(frame)))


def _greet(session_id: str) -> tuple[ClientSession, ServerSession]:
    client, server = ClientSession(event_frames.VOCABULARY), ServerSession(event_frames.VOCABULARY)
    hello = event_frames.Hello(subscription_id=SUBSCRIPTION, consumer_id=CONSUMER)
    assert isinstance(server.receive(client.hello(hello, HELLO_ID)), Hello)
    welcome = event_frames.Welcome(subscription_id=SUBSCRIPTION, queue_id=QUEUE, server_time=NOW)
    client.receive(server.welcome(session_id, HELLO_ID, welcome))
    return client, server


def _confirm(client: ClientSession, server: ServerSession, sequence: int, capacity: int) -> None:
    request = server.receive(
        client.request("consumer.capacity", event_frames.Capacity(sequence=sequence, capacity=capacity), ident(0xA1))
    )
    assert isinstance(request, Requested)
    welcome = event_frames.Welcome(
        subscription_id=SUBSCRIPTION, queue_id=QUEUE, server_time=NOW, sequence=sequence, capacity=capacity
    )
    client.receive(server.reply(ident(0xA1), welcome))


def _servers(frame: dict[str, Any]) -> Iterator[ServerSession]:
    """Servers that wait for a hello, for the first capacity, and for a later one."""
    yield ServerSession(event_frames.VOCABULARY)
    session_id = id_in(frame, "session_id", SESSION)
    yield _greet(session_id)[1]
    client, server = _greet(session_id)
    _confirm(client, server, 1, 0)
    yield server


def _clients(frame: dict[str, Any]) -> Iterator[ClientSession]:
    """Clients that wait for a welcome and for the answer to each request that the frame might answer."""
    body = frame.get("body")
    body = body if isinstance(body, dict) else {}
    reply_to = id_in(frame, "reply_to", ident(0xA2))
    waiting = ClientSession(event_frames.VOCABULARY)
    subscription_id = id_in(body, "subscription_id", SUBSCRIPTION)
    waiting.hello(event_frames.Hello(subscription_id=subscription_id, consumer_id=CONSUMER), reply_to)
    yield waiting

    session_id = id_in(frame, "session_id", SESSION)
    for capacity in _capacities(body):
        client, server = _greet(session_id)
        if capacity.sequence > 1:
            _confirm(client, server, 1, 0)
        client.request("consumer.capacity", capacity, reply_to)
        yield client
    proofs = _proofs(body)
    for name, request in (
        ("event.ack", event_frames.Ack(deliveries=proofs)),
        ("event.ack", SetAck(_proofs(body, "refused", SET_MAX))),
        ("event.renew", event_frames.Renew(deliveries=proofs)),
        (
            "event.release",
            event_frames.Release(deliveries=tuple(event_frames.Released(proof=one, started=False) for one in proofs)),
        ),
    ):
        client, server = _greet(session_id)
        _confirm(client, server, 1, 0)
        client.request(name, request, reply_to)
        yield client


def _capacities(body: dict[str, Any]) -> list[event_frames.Capacity]:
    try:
        data = json.dumps({name: body[name] for name in ("sequence", "capacity")}).encode()
        return [event_frames.Capacity.parse(parse(data, max_bytes=1_000))]
    except (KeyError, ProtocolError):
        return [event_frames.Capacity(sequence=1, capacity=20)]


def _proofs(body: dict[str, Any], member="verdicts", most=BATCH_MAX) -> tuple[event_frames.Proof, ...]:
    default = event_frames.Proof(delivery_id=ident(1), epoch=1, lease_secret=Secret(SECRET))
    verdicts = body.get(member)
    proofs = []
    for verdict in verdicts if isinstance(verdicts, list) else []:
        try:
            delivery_id, epoch = parse_id(verdict["delivery_id"], ""), parse_counter(verdict["epoch"], "")
        except (KeyError, TypeError, InvalidValue):
            return (default,)
        proofs.append(event_frames.Proof(delivery_id=delivery_id, epoch=epoch, lease_secret=Secret(SECRET)))
    return tuple(proofs) if 1 <= len(proofs) <= most else (default,)


# --- The corpus --------------------------------------------------------------


def too_many(frame):
    """No schema can add up lengths."""
    body = frame.get("body") if isinstance(frame, dict) and frame.get("type") == "event.ack" else {}
    return sum(len(one["delivery_ids"]) for one in body.get("sets", ())) > SET_MAX


VERDICTS = Verdicts(CORPUS, code_accepts, too_many)


def test_what_clients_send_is_closed_and_what_the_server_sends_can_grow() -> None:
    closed, opened = CORPUS.objects()
    assert closed == CORPUS.reached(CLIENT) & (closed | opened)
    assert opened == (CORPUS.reached(SERVER) | {EVENT, TASK_MEMBERS}) & (closed | opened)
    assert CORPUS.document["$schema"] == "https://json-schema.org/draft/2020-12/schema"


@pytest.mark.parametrize("definition", DEFINITIONS)
def test_what_the_schema_accepts_the_code_accepts(definition: str) -> None:
    examples = CORPUS.examples(definition)
    assert len(examples) > 8
    for example in examples:
        assert CORPUS.accepts(definition, example), example
        assert code_accepts(definition, json.dumps(example).encode()) != too_many(example), example
        if definition != EVENT:
            assert CORPUS.accepts("#", example)


@pytest.mark.long
@pytest.mark.timeout(900)  # up to a minute of CPU time, and beside the fault tests it gets a fifth of a core
@pytest.mark.parametrize("definition", DEFINITIONS)
def test_schema_and_code_give_one_verdict_on_every_variant(definition: str) -> None:
    assert not VERDICTS.disagreements(definition)[:5]


def test_a_task_member_is_read_in_its_published_form_and_kept_as_unknown_in_any_other() -> None:
    absent = {"key": None, "handler": None, "retry_of": None, "first_task_id": None, "labels": {}}
    plain = {name: value for name, value in json.loads(CANCELLED).items() if name not in absent}
    instances = [one.instance for one in VERDICTS.variants(TASK_MEMBERS) if isinstance(one.instance, dict)]
    seen = set()
    for instance in [*instances, {"key": "k" * 128, "handler": "h" * 128}]:
        members = {name: instance[name] for name in absent if name in instance}
        assert CORPUS.accepts(EVENT, plain | members)
        event = Event.parse(json.dumps(plain | members).encode())
        for name, value in members.items():
            good = CORPUS.accepts(TASK_MEMBERS, {name: value})
            assert getattr(event, name) == (value if good else absent[name])
            assert json.loads(event.text)[name] == value
            seen.add((name, good))
    assert len(seen) == 2 * len(absent)


@pytest.mark.long
@pytest.mark.timeout(900)  # up to a minute of CPU time, and beside the fault tests it gets a fifth of a core
def test_every_keyword_of_the_schema_is_violated() -> None:
    assert CORPUS.keywords - VERDICTS.violated((*DEFINITIONS, TASK_MEMBERS)) == set()
    assert len(CORPUS.keywords) > 100


@pytest.mark.parametrize(("definition", "other"), [(CLIENT, SERVER), (SERVER, CLIENT)])
def test_no_frame_is_taken_in_the_wrong_direction(definition: str, other: str) -> None:
    for example in CORPUS.examples(definition):
        assert not CORPUS.accepts(other, example)
        assert not code_accepts(other, json.dumps(example).encode())


# --- What only bytes show ----------------------------------------------------


CAPACITY = json.dumps(CORPUS.examples("#/$defs/capacityFrame")[0])
DELIVER = json.dumps(CORPUS.examples("#/$defs/deliverFrame")[0])
CANCELLED = json.dumps(
    next(one for one in CORPUS.examples(EVENT) if one["event_type"] == "task.cancelled" and "result" not in one)
)

BYTES_ONLY: list[tuple[str, str, bytes]] = [
    ("an integer with a fraction", CLIENT, CAPACITY.replace('"capacity": 0', '"capacity": 0.0').encode()),
    ("an integer with an exponent", CLIENT, CAPACITY.replace('"capacity": 0', '"capacity": 0e0').encode()),
    ("an integer with a fraction", SERVER, DELIVER.replace('"attempt": 1', '"attempt": 1.0').encode()),
    ("a name twice", CLIENT, CAPACITY.replace('"capacity": 0', '"capacity": 0, "capacity": 0').encode()),
    ("a name twice, escaped", CLIENT, CAPACITY.replace('"capacity": 0', '"capacity": 0, "c\\u0061pacity": 0').encode()),
    ("a name twice", SERVER, DELIVER.replace('"attempt": 1', '"attempt": 1, "attempt": 1').encode()),
    ("a name twice", EVENT, CANCELLED.replace("{", '{"x": 1, "x": 1, ', 1).encode()),
    ("larger than a frame", CLIENT, CAPACITY.encode() + b" " * 524_288),
    ("larger than a frame", SERVER, DELIVER.encode() + b" " * 524_288),
    ("larger than an event", EVENT, CANCELLED.encode() + b" " * 524_288),
    (
        "a result of more than 256 KiB",
        EVENT,
        CANCELLED.replace("{", '{"result": "' + "x" * 262_143 + '", ', 1).encode(),
    ),
    ("33 levels", SERVER, DELIVER.replace('"event": {}', '"event": {"x":' + "[" * 30 + "]" * 30 + "}").encode()),
    ("33 levels", EVENT, CANCELLED.replace("{", '{"x": ' + "[" * 32 + "]" * 32 + ", ", 1).encode()),
]


@pytest.mark.parametrize(
    ("definition", "data"), [row[1:] for row in BYTES_ONLY], ids=[f"{row[0]}, {row[1][8:]}" for row in BYTES_ONLY]
)
def test_what_only_bytes_show_is_refused_by_the_code_alone(definition: str, data: bytes) -> None:
    assert CORPUS.accepts(definition, json.loads(data)), "the schema has no objection, or the case proves nothing"
    assert not code_accepts(definition, data)


NO_INSTANCE: list[tuple[str, str, bytes]] = [
    ("invalid UTF-8", EVENT, CANCELLED.replace("{", '{"x": "@", ', 1).encode().replace(b"@", b"\xff")),
    ("a coded surrogate", EVENT, CANCELLED.replace("{", '{"x": "@", ', 1).encode().replace(b"@", b"\xed\xa0\x80")),
    ("half of a surrogate pair", EVENT, CANCELLED.replace("{", '{"x": "\\ud800", ', 1).encode()),
    ("half of a surrogate pair in a name", EVENT, CANCELLED.replace("{", '{"\\udc00": 1, ', 1).encode()),
    ("half of a surrogate pair", SERVER, DELIVER.replace('"event": {}', '"event": {"x": "\\ud800"}').encode()),
    ("NaN", EVENT, CANCELLED.replace("{", '{"x": NaN, ', 1).encode()),
    ("Infinity", CLIENT, CAPACITY.replace('"capacity": 0', '"capacity": Infinity').encode()),
    ("a byte order mark", CLIENT, b"\xef\xbb\xbf" + CAPACITY.encode()),
    ("UTF-16", CLIENT, CAPACITY.encode("utf-16")),
    ("two documents", CLIENT, CAPACITY.encode() * 2),
    ("nothing", CLIENT, b""),
]


@pytest.mark.parametrize(
    ("definition", "data"), [row[1:] for row in NO_INSTANCE], ids=[f"{row[0]}, {row[1][8:]}" for row in NO_INSTANCE]
)
def test_bytes_that_are_no_strict_json_are_refused(definition: str, data: bytes) -> None:
    assert not code_accepts(definition, data)


def test_the_cases_above_start_from_accepted_bytes() -> None:
    for definition, text in ((CLIENT, CAPACITY), (SERVER, DELIVER), (EVENT, CANCELLED)):
        assert code_accepts(definition, text.encode())
    assert '"capacity": 0' in CAPACITY
    assert '"attempt": 1' in DELIVER
    assert '"event": {}' in DELIVER

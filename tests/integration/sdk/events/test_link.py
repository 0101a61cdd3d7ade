"""The consumer's connection: refusals, restarts, servers that misbehave, links that go dark."""

from __future__ import annotations

import asyncio
import json
from typing import Any

import pytest

from orbit.protocol.errors import ErrorCode
from orbit.protocol.events import frames as event_frames
from orbit.protocol.limits import Limits
from orbit.sdk import EventConsumer, HTTPError, OrbitError, ProtocolMismatch, SessionRefused
from orbit.sdk.session.supervise import Timing
from tests.support.sdk.consuming import Script, consuming, counted, leftovers
from tests.support.timeouts import time_out
from tests.support.wire.bad_frames import BAD_FRAMES, Wire, in_parts_with_a_ping
from tests.support.wire.fake_orbit import FakeOrbit, Ignore, Refuse, Say
from tests.support.wire.fake_peer import page_answer

WAIT_S = 20.0
PATIENT = Limits(control_s=3600.0)


async def _refused(orbit: FakeOrbit) -> OrbitError:
    """Run a consumer until it ends by itself; return how."""
    async with orbit.client() as client:
        with pytest.raises(OrbitError) as caught:
            await asyncio.wait_for(EventConsumer(client, orbit.subscription_id, Script()).run(), WAIT_S)
    assert leftovers() == []
    return caught.value


@pytest.mark.parametrize(
    ("status", "code"),
    [
        (401, ErrorCode.UNAUTHENTICATED),
        (403, ErrorCode.PERMISSION_DENIED),
        (404, ErrorCode.NOT_FOUND),
        (426, ErrorCode.UNSUPPORTED_PROTOCOL),
    ],
)
async def test_a_refused_upgrade_ends_the_consumer(status: int, code: ErrorCode) -> None:
    async with FakeOrbit() as orbit:
        orbit.refuse_upgrades.append((status, code))
        error = await _refused(orbit)
        assert isinstance(error, HTTPError)
        assert (error.status, error.code, error.request_id) == (status, str(code), "r-1")
        assert orbit.dials == 1


async def test_a_refused_lookup_ends_the_consumer() -> None:
    async with FakeOrbit() as orbit:
        orbit.refuse_lookups.append((403, ErrorCode.PERMISSION_DENIED))
        error = await _refused(orbit)
        assert isinstance(error, HTTPError)
        assert error.status == 403
        assert (orbit.lookups, orbit.dials) == (1, 0)


async def test_an_unknown_subscription_ends_the_consumer() -> None:
    async with FakeOrbit() as orbit:
        orbit.subscription_id = "f" * 32
        async with orbit.client() as client:
            with pytest.raises(HTTPError) as caught:
                await asyncio.wait_for(EventConsumer(client, "e" * 32, Script()).run(), WAIT_S)
        assert (caught.value.status, orbit.dials) == (404, 0)


async def test_lookup_and_upgrade_are_repeated_while_the_platform_is_unavailable() -> None:
    async with FakeOrbit() as orbit:
        orbit.refuse_lookups.extend([(503, ErrorCode.UNAVAILABLE), (502, None)])
        orbit.refuse_upgrades.extend([(503, ErrorCode.UNAVAILABLE), (500, None)])
        async with consuming(orbit.client(), orbit.subscription_id, Script()) as consumer:
            delivery = orbit.emit()
            await orbit.until(lambda: delivery.state == "ACKED")
            assert consumer.counts.reconnects == 0
        # The queue was checked once; after that the welcome says it.
        assert (orbit.lookups, orbit.dials) == (3, 3)


FOREIGN = [200, 204, 302, 400, 401, 403, 404, 407, 426, 429, 500, 502, 503]


async def test_what_answers_in_orbits_place_ends_no_consumer(caplog: pytest.LogCaptureFixture) -> None:
    async with FakeOrbit() as orbit:
        orbit.refuse_lookups.extend(page_answer(status) for status in FOREIGN)
        orbit.refuse_upgrades.extend(page_answer(status) for status in FOREIGN)
        orbit.refuse_upgrades.extend((status, None) for status in FOREIGN)
        async with consuming(orbit.client(), orbit.subscription_id, Script()):
            delivery = orbit.emit()
            await orbit.until(lambda: delivery.state == "ACKED")
        assert (orbit.lookups, orbit.dials) == (len(FOREIGN) + 1, 2 * len(FOREIGN) + 1)
    for status in FOREIGN:
        assert f"status {status}, text/html, is not an answer from Orbit" in caplog.text
        assert f"status {status}, no content type, is not an answer from Orbit" in caplog.text


async def test_the_consumer_waits_for_as_long_as_a_proxy_asks() -> None:
    waits: list[float] = []

    async def sleep(seconds: float) -> None:
        waits.append(seconds)

    async with FakeOrbit() as orbit:
        orbit.refuse_lookups.append(page_answer(503, Retry_After="40"))
        orbit.refuse_upgrades.append(page_answer(503, Retry_After="60"))
        timing = Timing(sleep=sleep, jitter=lambda: 0.0)
        async with consuming(orbit.client(), orbit.subscription_id, Script(), timing=timing):
            await orbit.until(lambda: orbit.saw("consumer.capacity") != [])
    assert waits == [40.0, 60.0]


async def test_a_server_without_the_subprotocol_is_dialled_again() -> None:
    async with FakeOrbit() as orbit:
        subprotocol, orbit.subprotocol = orbit.subprotocol, None
        async with consuming(orbit.client(), orbit.subscription_id, Script()):
            await orbit.until(lambda: orbit.dials > 1)
            orbit.subprotocol = subprotocol
            await orbit.until(lambda: orbit.saw("consumer.capacity") != [])


@pytest.mark.parametrize("code", [ErrorCode.NOT_FOUND, ErrorCode.PERMISSION_DENIED, ErrorCode.UNSUPPORTED_PROTOCOL])
async def test_a_refused_hello_ends_the_consumer(code: ErrorCode) -> None:
    async with FakeOrbit() as orbit:
        orbit.misbehave("consumer.hello", Refuse(code))
        error = await _refused(orbit)
        assert isinstance(error, SessionRefused)
        assert error.code == code


async def test_a_hello_refused_for_now_is_repeated() -> None:
    async with FakeOrbit() as orbit:
        orbit.misbehave("consumer.hello", Refuse(ErrorCode.UNAVAILABLE))
        async with consuming(orbit.client(), orbit.subscription_id, Script()):
            delivery = orbit.emit()
            await orbit.until(lambda: delivery.state == "ACKED")
        hellos = orbit.saw("consumer.hello")
        assert len(hellos) == 2
        assert hellos[0] == hellos[1]


async def test_a_welcome_that_is_none_ends_the_consumer() -> None:
    async with FakeOrbit() as orbit:
        orbit.misbehave("consumer.hello", Say('{"protocol_version":"2","type":"consumer.welcome"}'))
        error = await _refused(orbit)
        assert isinstance(error, ProtocolMismatch)
        assert orbit.saw("consumer.capacity") == []


async def test_a_server_that_accepts_and_closes_is_not_dialled_in_a_tight_loop() -> None:
    waits: list[float] = []
    enough = asyncio.Event()

    async def sleep(seconds: float) -> None:
        waits.append(seconds)
        if len(waits) == 10:
            enough.set()
            await asyncio.Event().wait()
        await asyncio.sleep(0)

    async with FakeOrbit() as orbit:
        orbit.close_on_accept = 1011
        timing = Timing(sleep=sleep, jitter=lambda: 0.5)
        async with consuming(orbit.client(), orbit.subscription_id, Script(), timing=timing):
            await asyncio.wait_for(enough.wait(), WAIT_S)
            assert orbit.dials == 10
    assert waits == pytest.approx([0.1, 0.2, 0.4, 0.8, 1.6, 3.2, 6.4, 7.5, 7.5, 7.5])


async def test_a_welcomed_session_that_lasted_makes_the_next_wait_a_short_one() -> None:
    waits: list[float] = []
    now = 0.0
    orbit = FakeOrbit()

    def clock() -> float:
        nonlocal now
        now += 10.0  # every look at the clock is ten seconds after the last
        return now

    async def sleep(seconds: float) -> None:
        waits.append(seconds)
        orbit.close_on_accept = 1011 if len(waits) in (1, 2, 4) else None

    orbit.close_on_accept = 1011
    timing = Timing(clock=clock, sleep=sleep, jitter=lambda: 0.5)
    async with orbit, consuming(orbit.client(), orbit.subscription_id, Script(), timing=timing):
        await orbit.until(lambda: len(orbit.saw("consumer.capacity")) == 1)
        orbit.connection.socket.transport.abort()
        await orbit.until(lambda: len(orbit.saw("consumer.capacity")) == 2)
    assert waits == pytest.approx([0.1, 0.2, 0.4, 0.1, 0.2])


async def test_a_server_restart_is_survived_and_counted() -> None:
    async with FakeOrbit() as orbit:
        script = Script()
        async with consuming(orbit.client(), orbit.subscription_id, script) as consumer:
            first = orbit.emit()
            await orbit.until(lambda: first.state == "ACKED")
            await orbit.shut()
            second = orbit.emit()
            await orbit.listen()
            await orbit.until(lambda: second.state == "ACKED")
            assert consumer.counts.reconnects == 1
        hellos = orbit.saw("consumer.hello")
        assert [hello.consumer_id for hello in hellos] == [hellos[0].consumer_id] * 2
        assert len(script.calls) == 2


async def test_an_event_of_the_largest_size_fits() -> None:
    async with FakeOrbit() as orbit:
        script = Script()
        async with consuming(orbit.client(), orbit.subscription_id, script):
            result = "x" * (256 * 1024 - 2)
            delivery = orbit.emit({**orbit.event(), "result": result})
            await orbit.until(lambda: delivery.state == "ACKED")
        assert script.calls[0].event.result == json.dumps(result)


async def sending_as(orbit: FakeOrbit, wire: Wire) -> Any:
    """Wait until a first delivery is acknowledged. The same connection then sends its messages as these bytes."""
    earlier = orbit.emit()
    await orbit.until(lambda: earlier.state == "ACKED")
    connection: Any = orbit.connection
    connection.send = lambda data: connection.socket.transport.write(wire(bytes(data), False))
    return connection


@pytest.mark.parametrize("what", BAD_FRAMES)
async def test_a_delivery_in_a_bad_frame_is_not_handled_and_costs_the_connection(what: str) -> None:
    wire, close_code = BAD_FRAMES[what]
    async with FakeOrbit() as orbit:
        script = Script()
        async with consuming(orbit.client(), orbit.subscription_id, script) as consumer:
            first = await sending_as(orbit, wire)
            delivery = orbit.emit()
            await orbit.until(lambda: not first.open)
            assert first.socket.close_code == close_code
            await counted(consumer, lambda counts: counts.reconnects == 1)
            assert len(script.calls) == 1
            orbit.lapse(delivery)
            await orbit.until(lambda: delivery.state == "ACKED")
        assert len(script.calls) == 2


async def test_a_connection_that_ends_inside_a_delivery_costs_only_itself() -> None:
    async with FakeOrbit() as orbit:
        script = Script()
        async with consuming(orbit.client(), orbit.subscription_id, script) as consumer:
            first = await sending_as(orbit, lambda text, mask: in_parts_with_a_ping(text, mask)[:-20])
            delivery = orbit.emit()
            first.socket.transport.close()
            await counted(consumer, lambda counts: counts.reconnects == 1)
            assert len(script.calls) == 1
            orbit.lapse(delivery)
            await orbit.until(lambda: delivery.state == "ACKED")


async def test_a_delivery_in_parts_with_a_ping_between_them_is_handled() -> None:
    async with FakeOrbit() as orbit, consuming(orbit.client(), orbit.subscription_id, Script()) as consumer:
        first = await sending_as(orbit, in_parts_with_a_ping)
        delivery = orbit.emit()
        del first.send
        await orbit.until(lambda: delivery.state == "ACKED")
        assert consumer.counts.reconnects == 0


@pytest.mark.parametrize(
    "text",
    [
        "no json",
        '{"protocol_version":"1","type":"event.deliver","type":"ack"}',
        '{"protocol_version":"1","type":"ack","message_id":"%s","body":{}}' % ("a" * 32),
    ],
)
async def test_a_message_against_the_protocol_costs_the_connection_with_1002(text: str) -> None:
    async with FakeOrbit() as orbit, consuming(orbit.client(), orbit.subscription_id, Script()) as consumer:
        await orbit.until(lambda: orbit.saw("consumer.capacity") != [])
        first = orbit.connection
        first.send(text)
        await orbit.until(lambda: not first.open)
        assert first.socket.close_code == 1002
        await counted(consumer, lambda counts: counts.reconnects == 1)


async def test_members_a_newer_server_adds_are_ignored_and_kept_in_the_event() -> None:
    def newer(data: bytes) -> bytes:
        frame = json.loads(data)
        frame["trace"] = "new"
        frame["body"]["hint"] = {}
        frame["body"]["delivery"]["priority"] = 3
        return json.dumps(frame).encode()

    async with FakeOrbit() as orbit:
        orbit.rewrite = newer
        script = Script()
        async with consuming(orbit.client(), orbit.subscription_id, script):
            delivery = orbit.emit({**orbit.event(), "colour": "green"})
            await orbit.until(lambda: delivery.state == "ACKED")
        assert '"colour":"green"' in script.calls[0].event.text


@pytest.mark.parametrize("unanswered", ["consumer.hello", "consumer.capacity"])
async def test_a_link_that_goes_silent_is_given_up_after_the_control_time(unanswered: str) -> None:
    async with FakeOrbit(limits=PATIENT) as orbit:
        orbit.misbehave(unanswered, Ignore())
        async with consuming(orbit.client(), orbit.subscription_id, Script()):
            await orbit.until(lambda: orbit.saw(unanswered) != [])
            await time_out(PATIENT.control_s)
            delivery = orbit.emit()
            await orbit.until(lambda: delivery.state == "ACKED")
        assert orbit.dials == 2


async def test_the_address_and_the_subprotocol_are_those_of_the_contract() -> None:
    assert (event_frames.PATH, event_frames.SUBPROTOCOL) == ("/v1/events", "pulse.events.v1")
    async with FakeOrbit() as orbit, consuming(orbit.client(), orbit.subscription_id, Script()):
        await orbit.until(lambda: orbit.connections != [])
        request = orbit.connection.socket.request
        assert request is not None
        assert request.path == "/v1/events"
        assert request.headers["Sec-WebSocket-Protocol"] == "pulse.events.v1"
        assert "Sec-WebSocket-Extensions" not in request.headers
        assert orbit.token.reveal() not in request.path

"""A process asks for a restart if one of its services hangs, and for no other reason."""

import asyncio
import signal
import socket
from contextlib import asynccontextmanager, suppress
from urllib.parse import urlsplit

import httpx
import pytest
from structlog.testing import capture_logs

from orbit.runtime.progress import MAX_TICKS, TICK_S
from orbit.sdk import RESULT_EVENT_TYPES, OrbitClient
from receiver.outbox.relay import Relay
from tests.support.processes.waiting import until
from tests.support.receiver.fixtures.process import ReceiverProcess, message, outcome, subscribe
from tests.support.receiver.programs import hanging
from tests.support.timeouts import time_out, turns
from toxiproxy import DarkLink, FrameRelay, MySQLProxy

CONSUME = ("consume",)
WORK = ("-A", "tests.support.receiver.celery_apps.beat_jobs:app", "work", "--beat")
RESTART = message("restart needed")
READ, RUN = "orbit.mysql.pool:LanePool.read", "orbit.mysql.pool:LanePool.run"

# Each service, a place at which it hangs, and the command that has it.
SERVICES = [
    ("relay", f"{READ}@_read_due", CONSUME),
    ("relay", "receiver.outbox.sending:Sender.send@_submit", CONSUME),
    ("relay", f"{RUN}@_record_outcomes", CONSUME),
    ("relay election", f"{READ}@_run_election", CONSUME),
    ("consumer", "orbit.sdk:OrbitClient.open_channel@_session", CONSUME),
    ("consumer", "orbit.sdk.events.consumer:EventConnection.announce@_keep_capacity", CONSUME),
    ("consumer", "orbit.sdk.events.consumer:EventConnection.acknowledge@_report", CONSUME),
    ("inbox", "receiver.core.inbox.store:Store.apply_batch@_store_batch", CONSUME),
    ("quarantine", "receiver.core.quarantine.rows:Quarantine.keep@_write_queued", CONSUME),
    ("outage check", "receiver.core.inbox.health:Health.until_outage@_pause_in_outages", CONSUME),
    ("early retries", "asyncio.sleep@_keep_probing_causes", CONSUME),
    ("take-over", f"{READ}@_keep_taking_over", CONSUME),
    ("requested retries", f"{READ}@follow_requests", CONSUME),
    ("mistakes", f"{RUN}@keep_recording_mistakes", CONSUME),
    ("fence", "asyncio.sleep@follow_storing", CONSUME),
    ("loss check", "receiver.core.restore.watch:LossWatch._compare#2@_run_round", CONSUME),  # the start awaits one
    ("spare connections", "asyncio.sleep@close_spare", CONSUME),
    ("joins", f"{READ}@_run_blocked_checks", WORK),
    ("retention", f"{READ}@expire", WORK),
    ("worker", "orbit.sdk:OrbitClient.dial_worker@_session", WORK),
    ("beat", f"{READ}@_try_acquire", WORK),
    ("remote control", "receiver.celery.control.listener:Listener._poll@_run", WORK),
]


@pytest.fixture
async def variables(variables, api):
    return variables | {"ORBIT_SUBSCRIPTION_ID": await subscribe(api, event_types=sorted(RESULT_EVENT_TYPES))}


@pytest.fixture
def systemd(tmp_path_factory):
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener:
        listener.bind(str(tmp_path_factory.mktemp("systemd") / "notify"))
        listener.setblocking(False)
        yield listener


def pings(systemd):
    """Count the watchdog's messages since the last call."""
    count = 0
    with suppress(BlockingIOError):
        while True:
            count += systemd.recv(100) == b"WATCHDOG=1"
    return count


@asynccontextmanager
async def started(command, variables, **more):
    variables = variables | more | {"RECEIVER_HTTP": "127.0.0.1:0"}
    if command is CONSUME:
        variables["RECEIVER_HANDLER"] = f"{hanging.__name__}:on_result"
    async with ReceiverProcess(*command, variables=variables, module=hanging.__name__) as process:
        await process.logged(message("relay started"))
        yield process


async def skip_100_s(process):
    skipped = message("time skipped")
    count = sum(map(skipped, process.log))
    process.send(signal.SIGUSR1)
    await process.logged(skipped, count=count + 1)


async def pass_all_ticks():
    """For a receiver in this process. No other time passes, so its healthy services can seem hung too."""
    for _ in range(MAX_TICKS + 1):
        await time_out(TICK_S)
    await turns()


async def probe(process, path="/livez"):
    (line,) = await process.logged(message("monitoring"))
    async with httpx.AsyncClient(timeout=30, trust_env=False) as client:
        return await client.get(f"http://{line['address']}{path}")


async def make_results(variables, api, *keys):
    async with OrbitClient.from_environment(variables) as client:
        for key in keys:
            await api.cancel((await client.submit("charge", 0, key=key)).task_id)


def requests_for_restart(process):
    """The skipped time can outrun the worker's thread, whose event loop then seems blocked."""
    return [line for line in process.log if RESTART(line) and "event loop" not in line["reason"]]


@pytest.mark.long
@pytest.mark.parametrize(
    ("service", "place", "command"),
    [pytest.param(*row, id=row[0], marks=[pytest.mark.long] if number else []) for number, row in enumerate(SERVICES)],
)
async def test_a_hung_service_asks_for_a_restart(application, api, systemd, service, place, command):
    await application.commit("task")
    await application.commit("join", after=["task"])
    await make_results(application.variables, api, "good", "fail", "mistake")
    watchdog = {"NOTIFY_SOCKET": systemd.getsockname(), "WATCHDOG_USEC": "10000000"}
    async with started(command, application.variables, HANG=place, **watchdog) as process:
        await process.logged(message("hanging"))
        assert (await probe(process)).status_code == 200
        await skip_100_s(process)
        if service == "consumer":  # a silent session is cancelled after 60 s, which wakes its tasks once
            await skip_100_s(process)
        (request,) = requests_for_restart(process)
        assert request["service"] == service
        assert f".{place.partition('@')[2]}:" in request["waits_at"]
        assert (await probe(process)).status_code == 503
        assert service in (await probe(process, "/readyz")).json()["checks"]["progress"]
        assert pings(systemd)
        await skip_100_s(process)
        assert not pings(systemd)

        process.send(signal.SIGUSR2)
        await process.logged(message("restart no longer needed"))
        assert (await probe(process)).status_code == 200
        await until(lambda: pings(systemd))


@pytest.mark.long
@pytest.mark.parametrize("command", [pytest.param(CONSUME, marks=pytest.mark.long), WORK], ids=["consume", "work"])
async def test_a_black_hole_before_mysql_is_no_hang(application, receiver, command):
    async with MySQLProxy(*receiver.dsns.run.hosts[0]) as proxy:
        dsn = receiver.dsns.run.with_host("127.0.0.1", proxy.port).render()
        async with started(command, application.variables, ORBIT_RECEIVER_DSN=dsn) as process:
            dark = proxy.arm(DarkLink(after_statement=1))
            await application.commit("task")
            await dark.wait(30)
            for _ in range(2):
                await skip_100_s(process)
            await process.logged(message("database unavailable"))
            assert sum(map(message("relay interrupted"), process.log)) == 1
            assert not requests_for_restart(process)
            proxy.heal()
            await process.logged(message("relay works again"))


@pytest.mark.long
@pytest.mark.parametrize("command", [CONSUME, WORK], ids=["consume", "work"])
async def test_a_black_hole_before_orbit_is_no_hang(application, node, command):
    async with (
        FrameRelay("127.0.0.1", urlsplit(node.base_url).port) as proxy,
        started(command, application.variables, ORBIT_URL=proxy.url) as process,
    ):
        dark = proxy.arm(DarkLink())
        _, writer = await asyncio.open_connection("127.0.0.1", proxy.port)
        await dark.wait(30)
        writer.close()
        await application.commit("task")
        for _ in range(2):
            await skip_100_s(process)
        await process.logged(message("tasks wait in the outbox"))
        assert not requests_for_restart(process)


@pytest.mark.long
@pytest.mark.parametrize("command", [CONSUME, WORK], ids=["consume", "work"])
async def test_a_paused_subscription_is_no_hang(variables, api, command):
    async with started(command, variables) as process, OrbitClient.from_environment(variables) as client:
        (consuming,) = await process.logged(message("consuming"))
        await client.pause_subscription(consuming["subscription_id"])
        await make_results(variables, api, "good")
        for _ in range(2):
            await skip_100_s(process)
        assert not requests_for_restart(process)


async def test_a_handler_whose_calls_all_hang_asks_for_a_restart(application, api):
    def on_result(_transaction, event):
        called.add(event.key)
        ours.recv(1)

    called = set()
    ours, theirs = socket.socketpair()
    with ours, theirs, capture_logs() as log:
        async with application.receiver(on_result) as receiver:
            for key in ("a", "b", "c"):
                await make_results(application.variables, api, key)
                await until(lambda key=key: key in called)
            await pass_all_ticks()
            assert "handler" in (await receiver.problems())["progress"]
            theirs.close()
    (request,) = (line for line in log if line.get("service") == "handler")
    assert ".on_result:" in request["waits_at"]


@pytest.mark.long
async def test_one_result_that_always_hangs_is_no_reason(variables, api):
    async with started(CONSUME, variables) as process:
        await make_results(variables, api, "hang")
        await process.logged(outcome("handler_failed"))
        for _ in range(3):
            await skip_100_s(process)
        await process.logged(message("call hangs"), count=3)
        assert not requests_for_restart(process)


async def test_an_embedded_receiver_only_reports_its_hang(application, monkeypatch):
    async def hang(_relay):
        has_begun.set()
        await asyncio.Event().wait()

    has_begun = asyncio.Event()
    monkeypatch.setattr(Relay, "_step", hang)
    async with application.receiver() as receiver:
        await has_begun.wait()
        assert receiver.running
        await pass_all_ticks()
        assert not receiver.running
        assert "relay" in (await receiver.problems())["progress"]

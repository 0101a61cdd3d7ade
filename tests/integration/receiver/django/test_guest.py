"""Receivers and workers as guests in an application's process: its logging, gevent, and the form of its commands."""

# ruff: noqa: F811

import json
import signal

import httpx
import pytest

from receiver.core.setup.install import init
from tests.integration.receiver.django.test_site import SITE, dsn, site, variables  # noqa: F401
from tests.support.database.admin import named_rows
from tests.support.page_login import AUTH
from tests.support.processes.waiting import eventually
from tests.support.receiver.fixtures.process import (
    ReceiverProcess,
    cancelled_task,
    message,
    outcome,
    receiver_variables,
    subscribe,
)

APP = "tests.support.receiver.handlers.logging_application"
GUEST = f"{SITE}.guest"
PRIVATE = "card 4711"


@pytest.fixture
def app_log(tmp_path):
    (path := tmp_path / "app.log").touch()
    return path


@pytest.fixture
async def plain(tmp_path, node, credentials, api, receiver_dsns):
    """The variables of a receiver without Django."""
    await init(receiver_dsns.admin)
    return receiver_variables(
        tmp_path,
        url=node.base_url,
        credentials=credentials,
        dsn=receiver_dsns.run,
        subscription_id=await subscribe(api),
    )


def manage(*command, variables):
    return ReceiverProcess(*command, variables=variables, module=GUEST)


async def ran(process):
    async with process:
        code, out = await process.ended(within_s=60)
    return code, "\n".join([out, *process.noise])


async def stopped_after(process, line):
    async with process:
        await process.logged(line)
        process.send(signal.SIGTERM)
        code, out = await process.ended()
    assert code == 0, process.noise
    return out


def to_sentry(app_log, text):
    lines = (one for one in app_log.read_text().splitlines() if one.startswith("sentry ") and text in one)
    return json.loads(next(lines).removeprefix("sentry "))[1]


@pytest.mark.long
@pytest.mark.parametrize("tracebacks", ["0", "1"])
async def test_djangos_handlers_and_sentry_get_a_failed_result(variables, api, app_log, tracebacks):
    await cancelled_task(api)
    variables |= {"APP_LOG": str(app_log), "SITE_HANDLER": f"{APP}:fails", "ORBIT_LOG_TRACEBACKS": tracebacks}
    process = manage("receiver", "consume", variables=variables)
    await stopped_after(process, outcome("handler_failed"))
    assert "own ERROR receiver.consume.deliveries event handler_failed" in app_log.read_text()
    assert to_sentry(app_log, "event handler_failed") == ([PRIVATE] if tracebacks == "1" else [])
    assert (PRIVATE in app_log.read_text()) == (tracebacks == "1")
    assert set(process.noise) == {"own WARNING shop about to fail"}


@pytest.mark.long
@pytest.mark.parametrize("how", ["basicConfig", "dictConfig"])
async def test_a_handlers_module_configures_logging_and_nothing_is_printed_twice(plain, api, app_log, how):
    await cancelled_task(api)
    plain |= {"APP_LOG": str(app_log), "APP_CONFIGURES": how, "RECEIVER_HANDLER": f"{APP}:fails"}
    process = ReceiverProcess("consume", variables=plain)
    await stopped_after(process, outcome("handler_failed"))
    assert "own ERROR receiver.consume.deliveries event handler_failed" in app_log.read_text()
    assert set(process.noise) == {"own WARNING shop about to fail"}
    said = {line["message"] for line in process.log}
    assert ("consuming" in said, "about to fail" in said) == (True, False)


@pytest.mark.long
async def test_sentry_alone_gets_a_failed_result_and_stderr_stays_json(plain, api, app_log):
    await cancelled_task(api)
    plain |= {"APP_LOG": str(app_log), "APP_CONFIGURES": "sentry", "RECEIVER_HANDLER": f"{APP}:fails"}
    process = ReceiverProcess("consume", variables=plain)
    await stopped_after(process, outcome("handler_failed"))
    assert (to_sentry(app_log, "event handler_failed"), process.noise) == ([], [])
    assert {"about to fail", "said by structlog"} <= {line["message"] for line in process.log}


@pytest.mark.long
async def test_the_applications_structlog_stays_beside_our_lines(plain, api):
    await cancelled_task(api)
    plain |= {"APP_CONFIGURES": "structlog", "RECEIVER_HANDLER": f"{APP}:fails"}
    out = await stopped_after(ReceiverProcess("consume", variables=plain), outcome("handler_failed"))
    assert set(out.splitlines()) == {"event='said by structlog'"}


@pytest.mark.long
@pytest.mark.parametrize(("tracebacks", "gevent"), [("0", None), ("1", None), ("1", "first"), ("1", "late")])
async def test_a_workers_failure_reaches_the_applications_logging(plain, api, app_log, tmp_path, tracebacks, gevent):
    patch = "import gevent.monkey; gevent.monkey.patch_all()\n"
    (tmp_path / "start.py").write_text(f"{patch * (gevent == 'first')}from orbit.launch import orbit; orbit()")
    (tmp_path / "jobs.py").write_text(f"{patch * (gevent == 'late')}from {APP} import runner")
    plain |= {"APP_LOG": str(app_log), "APP_CONFIGURES": "dictConfig", "ORBIT_LOG_TRACEBACKS": tracebacks}
    plain["PYTHONPATH"] = str(tmp_path)

    async def logged():
        return app_log.read_text()

    async with ReceiverProcess("worker", "jobs:runner", variables=plain, module="start") as process:
        await api.submit()
        await eventually(logged, lambda text: any("sentry" in one and "raised" in one for one in text.splitlines()))
        process.send(signal.SIGTERM)
        assert (await process.ended())[0] == 0, process.noise
    assert to_sentry(app_log, "raised ValueError") == ([PRIVATE] if tracebacks == "1" else [])
    assert sum(PRIVATE in line for line in process.noise) == int(tracebacks)


@pytest.mark.long
async def test_under_gevent_consume_stores_a_result_and_obeys_sigterm(dsn, variables, api):
    await cancelled_task(api)
    await stopped_after(manage("receiver", "consume", variables=variables | {"SITE_GEVENT": "1"}), outcome("applied"))
    assert len(await named_rows(dsn, "SELECT 1 FROM bookings")) == 1


@pytest.mark.long
async def test_under_gevent_apply_sync_and_a_receiver_store_results(dsn, variables, api):
    await cancelled_task(api)
    variables["SITE_GEVENT"] = "1"
    code, said = await ran(manage("shell", "-c", f"import {SITE}.under_gevent", variables=variables))
    assert (code, len(await named_rows(dsn, "SELECT 1 FROM bookings"))) == (0, 3), said


@pytest.mark.long
async def test_under_gevent_the_other_commands_work(dsn, variables, api):
    await cancelled_task(api)
    variables["SITE_GEVENT"] = "1"
    for command in ("replay --all", "status", "doctor", "verify", "quarantine list", "init --subscribe"):
        code, said = await ran(manage("receiver", *command.split(), variables=variables))
        assert code == 0, (command, said)
    assert len(await named_rows(dsn, "SELECT 1 FROM bookings")) == 1
    async with manage("receiver", "tail", variables=variables) as process:
        assert b"CANCELLED" in await process._process.stdout.readline()
        process.send(signal.SIGTERM)
        assert (await process.ended())[0] == 0


@pytest.mark.long
async def test_under_gevent_sigterm_ends_a_process_whose_handler_never_waits(variables, api):
    await cancelled_task(api)
    variables |= {"SITE_GEVENT": "1", "SITE_HANDLER": f"{APP}:spins"}
    process = manage("receiver", "consume", variables=variables)
    await stopped_after(process, message("spinning"))
    assert process.log[-1]["message"] == "stopped before the drain was complete"


@pytest.mark.long
async def test_greenlets_beside_a_select_that_blocks_are_refused(site):
    variables = site | {"SITE_GEVENT": "without select"}
    code, said = await ran(manage("receiver", "init", variables=variables))
    assert (code, "without select=False" in said) == (2, True), said


@pytest.mark.long
async def test_an_empty_handler_is_refused(site):
    code, said = await ran(manage("receiver", "consume", variables=site | {"SITE_HANDLER": ""}))
    assert (code, "RECEIVER_HANDLER: is empty" in said) == (2, True), said


@pytest.mark.long
async def test_page_status_doctor_and_log_suggest_commands_that_work(variables, api):
    await cancelled_task(api)
    variables["SITE_HANDLER"] = f"{APP}:fails"
    async with manage("receiver", "consume", "--page", "127.0.0.1:0", variables=variables) as process:
        (served,) = await process.logged(message("page"))
        await process.logged(outcome("handler_failed"))
        async with httpx.AsyncClient(auth=AUTH, trust_env=False) as client:

            async def page():
                return (await client.get(served["url"] + "machinery")).text

            shown = await eventually(page, lambda text: "receiver quarantine" in text)
        texts = [shown, json.dumps(process.log)]
        texts += [
            (await ran(manage("receiver", one, "--json", variables=variables)))[1] for one in ("status", "doctor")
        ]
    for text in texts:
        assert text.count("receiver quarantine") == text.count("guest.py receiver quarantine"), text
    assert all("receiver quarantine" in text for text in (texts[0], *texts[2:]))


@pytest.mark.long
async def test_the_plain_command_suggests_its_settings_module(site):
    _, said = await ran(ReceiverProcess("init", variables=site | {"DJANGO_SETTINGS_MODULE": GUEST}))
    assert f"`DJANGO_SETTINGS_MODULE={GUEST} receiver consume`" in said

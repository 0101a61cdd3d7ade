"""`orbit sub close` says what it gives up, and only does so if somebody agrees."""

import asyncio
import os
import pty
import sys

import pytest

from orbit.protocol.json.values import new_id
from tests.support.checkout import ROOT
from tests.support.receiver.fixtures.process import cancelled_task, receiver_variables, subscribe


async def is_closed(api, subscription_id):
    return (await api.http.get(f"/v1/subscriptions/{subscription_id}")).json()["closed"]


async def test_a_script_must_say_yes(orbit, api):
    subscription_id = await subscribe(api)
    await cancelled_task(api)
    await cancelled_task(api)

    refused = await orbit("sub", "close", subscription_id, stdin="y\n")
    assert (refused.code, refused.out, await is_closed(api, subscription_id)) == (2, "", False)
    assert "2 results" in refused.err
    assert "--yes" in refused.err

    (done,) = (await orbit("sub", "close", subscription_id, "--yes")).lines()
    assert (done["closed"], done["given_up"], await is_closed(api, subscription_id)) == ("true", "2", True)
    (again,) = (await orbit("sub", "close", subscription_id, "--json")).objects()
    assert (again["closed"], again["given_up"]) == (True, 0)


@pytest.mark.parametrize(("answer", "code"), [(b"y\n", 0), (b"\n", 1)], ids=["yes", "no"])
async def test_a_person_is_asked(tmp_path, node, credentials, platform_dsn, api, answer, code):
    subscription_id = await subscribe(api)
    await cancelled_task(api)
    variables = receiver_variables(tmp_path, url=node.base_url, credentials=credentials, dsn=platform_dsn)
    keyboard, terminal = pty.openpty()
    command = (sys.executable, "cmd/orbit", "sub", "close", subscription_id)
    process = await asyncio.create_subprocess_exec(
        *command, cwd=ROOT, env=variables, stdin=terminal, stderr=terminal, stdout=asyncio.subprocess.DEVNULL
    )
    os.close(terminal)
    try:
        screen = b""
        while b"[y/N]" not in screen:
            screen += await asyncio.wait_for(asyncio.to_thread(os.read, keyboard, 4096), 30)
        assert (b"1 result " in screen, await is_closed(api, subscription_id)) == (True, False)
        os.write(keyboard, answer)
        assert await asyncio.wait_for(process.wait(), 30) == code
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()
        os.close(keyboard)
    assert await is_closed(api, subscription_id) == (code == 0)


@pytest.mark.parametrize("columns", [80, 200])
async def test_a_person_can_choose_a_subscription_by_its_receiver(orbit, api, columns):
    nameless, bound = await subscribe(api), await subscribe(api)
    binding = {"name": "billing", "database_id": new_id(), "location": new_id(), "handler": True}
    (await api.http.post(f"/v1/subscriptions/{bound}/bind", json=binding)).raise_for_status()
    never_started = await subscribe(api, key=f"receiver.search.v2.{api.queue_id}")

    head, *lines = await orbit.in_terminal(columns, "sub", "list")

    beside_id = dict(line.split()[:2] for line in lines if line.startswith((nameless, bound, never_started)))
    assert beside_id == {nameless: "true", bound: "billing", never_started: "search.v2"}
    assert {"receiver", "enabled", "closed"} <= set(head.split())
    assert not any("receiver" in listed for listed in (await orbit("sub", "list", "--json")).objects())

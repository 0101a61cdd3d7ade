"""What a credential gets without `tasks:read`, and when it is revoked during a request."""

import asyncio
import json

import pytest

from orbit.protocol.json.values import new_id
from orbit.server.services.access import Permission
from orbit.server.services.credentials import revoke
from tests.support.platform.nodes import Api, fresh_credentials
from tests.support.platform.reviews import Floor, resolve, retry


@pytest.mark.parametrize("reads", [True, False])
async def test_only_a_reader_gets_stored_payloads_and_results(node, platform_dsn, reads):
    permissions = [one for one in Permission if reads or one is not Permission.TASKS_READ]
    credentials = await fresh_credentials(platform_dsn, permissions=permissions)
    async with Api(node.base_url, credentials) as api, Floor.open(node.base_url, api) as floor:
        task_id = (await floor.under_review(key="order", payload="private question")).task.task_id
        open_ = [(await api.cancel(task_id)).json()]
        open_ += [(await retry(api, task_id, "again")).json()["task"] for _ in range(2)]
        await api.cancel(open_[-1]["task_id"])
        done = [(await resolve(api, task_id, "SUCCEEDED", "end", result="private answer")).json() for _ in range(2)]
        done += [(await api.submit("order", payload="private question")).json()["task"]]
        done += [(await api.cancel(task_id)).json()]
        (verdict,) = await api.submit_many(("order", api.task(payload="private question")))
        audit = await floor.audit(task_id)
        new = (await api.submit(payload="mine")).json()["task"]

    assert {one["payload"] for one in open_ + done} == {"private question" if reads else None}
    assert {one.get("result", "absent") for one in done} == {"private answer" if reads else "absent"}
    assert {one["state"] for one in [*done, verdict["accepted"]["task"]]} == {"SUCCEEDED"}
    assert "private" not in json.dumps([verdict, audit])
    assert new["payload"] == "mine"


@pytest.mark.parametrize("revoked", [True, False])
async def test_a_token_must_still_be_valid_after_a_slow_body(node, api, credentials, revoked):
    body = json.dumps(api.task()).encode()
    reader, writer = await asyncio.open_connection(api.http.base_url.host, api.http.base_url.port)
    try:
        async with asyncio.timeout(30):
            writer.write(
                f"POST /v1/tasks HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {credentials['token']}\r\n"
                f"Idempotency-Key: {new_id()}\r\nContent-Type: application/json\r\nContent-Length: {len(body)}\r\n"
                "Expect: 100-continue\r\n\r\n".encode()
            )
            assert b" 100 " in await reader.readuntil(b"\r\n\r\n"), "the node has accepted the token"
            if revoked:
                await node.platform.pool.run(lambda tx: revoke(tx, credentials["credential_id"]), budget_s=10)
            await asyncio.sleep(0.15)  # the slow client
            writer.write(body)
            assert int((await reader.readline()).split()[1]) == (401 if revoked else 201)
    finally:
        writer.close()
        await writer.wait_closed()

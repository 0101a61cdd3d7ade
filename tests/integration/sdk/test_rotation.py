"""Credentials are replaced while a worker, a consumer and a producer run. They go on, and nothing is tried twice."""

from __future__ import annotations

import asyncio
import json
from typing import TYPE_CHECKING, Any

import pytest

from orbit.protocol.json.values import Secret
from orbit.protocol.limits import Limits
from orbit.sdk import Credentials, HTTPError, OrbitClient
from orbit.server.services.credentials import rotate
from tests.support.platform.nodes import Api, fresh_credentials, running_node
from tests.support.platform.rows import rows
from tests.support.processes.waiting import until
from tests.support.sdk.consuming import Script, consuming
from tests.support.sdk.consuming import counted as deliveries
from tests.support.sdk.runners import counted as attempts
from tests.support.sdk.runners import quick, running

if TYPE_CHECKING:
    from pathlib import Path

    from orbit.mysql.dsn import DSN

REVOKE = "UPDATE credentials SET revoked_at = UTC_TIMESTAMP(6) WHERE credential_id = :id"


def _replace(path: Path, credentials: dict[str, Any]) -> None:
    new = path.with_suffix(".new")
    new.touch(0o600)
    new.write_text(json.dumps(credentials))
    new.replace(path)


async def test_everything_goes_on_after_the_credentials_file_was_replaced_and_the_old_one_revoked(
    platform_dsn: DSN, credentials: dict[str, Any], tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    path = tmp_path / "orbit.json"
    _replace(path, credentials)
    names = {name: credentials[name] for name in ("application", "namespace", "environment", "queue")}
    runner, release = quick(), asyncio.Event()

    @runner.handler("text.normalize", version="v1", payload_version="v1")
    async def _handler(payload: dict[str, str]) -> str:
        await release.wait()
        return payload["text"]

    async with running_node(platform_dsn, limits=Limits(credential_check_s=0.1)) as node:
        async with Api(node.base_url, credentials) as api:
            subscription = (await api.subscribe(event_types=["task.succeeded"])).json()["subscription_id"]
            task = (await api.submit()).json()["task"]["task_id"]
        script = Script()
        worker, consumer, producer = (OrbitClient(node.base_url, Credentials.load(path)) for _ in range(3))
        async with (
            worker,
            running(runner, worker, alone=False),
            consuming(consumer, subscription, script, alone=False) as events,
        ):
            await attempts(runner, lambda counts: counts.calling == 1)
            await until(lambda: events.connected)
            token = Secret.new()
            rotated = await node.platform.pool.run(
                lambda tx: rotate(tx, credentials["credential_id"], token, keep=None), budget_s=10
            )
            new = credentials | {"token": token.reveal(), "credential_id": rotated.credential_id}
            _replace(path, new)
            await rows(node, REVOKE, id=credentials["credential_id"])

            # Both sessions end, and begin again with the new token. The handler runs on meanwhile.
            await deliveries(events, lambda counts: counts.reconnects == 1)
            release.set()
            await attempts(runner, lambda counts: counts.confirmed == 1)
            await deliveries(events, lambda counts: counts.acknowledged == 1)
            assert (await producer.get_task(task)).state == "SUCCEEDED"
            assert producer.credentials.token.reveal() == new["token"]
            assert len((await producer.list_attempts(task)).attempts) == 1
            assert [one.attempt for one in script.calls] == [1]

        # A file that cannot be used changes nothing, until the token is refused.
        path.write_text("{")
        assert (await producer.get_task(task)).state == "SUCCEEDED"
        await rows(node, REVOKE, id=new["credential_id"])
        with pytest.raises(HTTPError, match="UNAUTHENTICATED"):
            await producer.get_task(task)
        assert "credentials file: is not a credentials file: " in caplog.text
        assert "; continuing with the earlier credentials" in caplog.text
        _replace(path, await fresh_credentials(platform_dsn, **names))
        assert (await producer.get_task(task)).state == "SUCCEEDED"
        assert credentials["token"] not in caplog.text
        await producer.close()


async def test_credentials_for_another_queue_are_not_taken(
    platform_dsn: DSN, credentials: dict[str, Any], tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    path = tmp_path / "orbit.json"
    _replace(path, credentials)
    async with OrbitClient("http://127.0.0.1:1", Credentials.load(path)) as client:
        _replace(path, await fresh_credentials(platform_dsn))
        assert not client.has_new_token()
        assert client.credentials.queue_id == credentials["queue_id"]
        assert "the new credentials are for another queue" in caplog.text

"""Logging in and leaving, with the passwords and systems that people have."""

from __future__ import annotations

import socket
from dataclasses import replace

import pytest

from orbit.mysql.dsn import SSLMode, SSLOptions
from tests.support.database.lanes import PATIENCE_S, LaneDatabase, inserting

pytestmark = [pytest.mark.lowest, pytest.mark.older_mysql]


@pytest.mark.parametrize("mode", [SSLMode.DISABLED, SSLMode.REQUIRED])
@pytest.mark.parametrize("plugin", ["caching_sha2_password", "sha256_password"])
async def test_a_password_is_sent_as_utf_8(lane_db: LaneDatabase, plugin: str, mode: SSLMode) -> None:
    password = "pässwort密码"
    await lane_db.sql(f"ALTER USER %s IDENTIFIED WITH {plugin} BY %s", lane_db.dsn.user, password)
    dsn = replace(lane_db.dsn, password=password, ssl=SSLOptions(mode=mode))
    for login in ("full", "cached"):
        await lane_db.lane(dsn=dsn).run(inserting(login), budget_s=PATIENCE_S)
    assert await lane_db.ids() == ["cached", "full"]


@pytest.mark.parametrize("name", ["TCP_KEEPIDLE", "TCP_KEEPINTVL", "TCP_KEEPCNT", "TCP_USER_TIMEOUT"])
async def test_each_tcp_option_is_optional(lane_db: LaneDatabase, monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    monkeypatch.setattr(socket, name, 9999, raising=False)
    await lane_db.lane().run(inserting("refused"), budget_s=PATIENCE_S)
    monkeypatch.delattr(socket, name)
    await lane_db.lane().run(inserting("unknown"), budget_s=PATIENCE_S)
    assert await lane_db.ids() == ["refused", "unknown"]

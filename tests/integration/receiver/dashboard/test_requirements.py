"""A dashboard outside a receiver has no start, so its pages check the tables and Orbit's version."""
# ruff: noqa: F811 - the fixture is imported

import msgspec

from orbit.sdk import OrbitClient
from tests.support.database.admin import sql
from tests.support.receiver.fixtures.dashboard import desk  # noqa: F401


async def test_a_missing_table_is_named_instead_of_a_good_verdict(desk):
    await sql(desk.dsn, "RENAME TABLE receiver_revocations TO away")
    try:
        pages = [await desk.open(href) for href in ("./", "list", "task?id=any")]
    finally:
        await sql(desk.dsn, "RENAME TABLE away TO receiver_revocations")
    for page in pages:
        assert [word for word in ("receiver_revocations", "receiver migrate") if word not in page.text] == []
        assert "Everything works" not in page.text


async def test_a_node_that_is_too_old_is_named(desk, monkeypatch):
    get_permissions = OrbitClient.get_permissions

    async def without_version(client):
        return msgspec.structs.replace(await get_permissions(client), version=None)

    monkeypatch.setattr(OrbitClient, "get_permissions", without_version)
    page = await desk.open("list")
    assert (page.status, "0.13.0 or older" in page.text) == (503, True)

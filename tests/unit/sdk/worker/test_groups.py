"""Groups of capabilities at a node that does not know them, and would refuse them."""

from orbit.protocol.json.values import new_id
from tests.support.sdk.working import at_work


async def test_an_older_node_gets_no_groups():
    async with at_work(capacity=None) as (orbit, connection):
        assert not connection.welcome.groups
        await connection.capacity(new_id(), sequence=1, capacity=1, drain=False, groups=[0])
        (sent,) = orbit.saw("worker.capacity")
    assert sent.groups == ()

"""No page is served without a password. A proxy makes any visitor look like one from this machine."""

import pytest

from tests.support.receiver.fixtures.embedded import APP, embedded, own_database  # noqa: F401 - fixtures
from tests.support.receiver.fixtures.process import ReceiverProcess


@pytest.mark.parametrize(
    "command",
    [
        ("dashboard",),
        pytest.param(("consume",), marks=pytest.mark.long),
        pytest.param(("work", APP), marks=pytest.mark.long),
    ],
    ids=lambda command: command[0],
)
async def test_a_page_on_loopback_needs_a_password(embedded, command):  # noqa: F811
    variables = embedded.variables | {"RECEIVER_PAGE_TOKEN": ""}
    async with ReceiverProcess(*command, "--page", "127.0.0.1:0", variables=variables) as process:
        code, _ = await process.ended()
    assert (code, "RECEIVER_PAGE_TOKEN" in process.noise[-1]) == (2, True)

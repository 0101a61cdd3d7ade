"""A load balancer can probe `receiver dashboard`, and sees nothing else."""

import httpx

from orbit.page.access import Access
from orbit.runtime.address import Address
from receiver.dashboard.standalone import serve_pages
from tests.support.page_login import PASSWORD


async def test_only_livez_is_open_to_a_load_balancer():
    # Without settings, neither MySQL nor Orbit can be asked.
    async with (
        serve_pages(Access(Address("127.0.0.1", 0), PASSWORD), {}) as address,
        httpx.AsyncClient(base_url=f"http://{address}", headers={"Host": "pod.test"}, trust_env=False) as client,
    ):
        answer = await client.get("/livez")
        assert (answer.status_code, answer.json()) == (200, {"status": "ok"})
        assert (await client.head("/livez")).status_code == 200
        for path in ("/", "/results", "/page.css", "/livez/", "/livez%2F..%2Flist"):
            assert (await client.get(path)).status_code == 401

"""Today's `receiver work --page` with a separate Orbit that lacks the routes of the dashboard."""

import httpx
import pytest

from orbit.sandbox.mysql.ports import free_port
from tests.compat.installation import Installation
from tests.compat.releases import TODAY
from tests.compat.test_app import prepare
from tests.compat.test_queue_names import LAST_WITHOUT_NAMES
from tests.support.processes.waiting import wait_until


@pytest.mark.long
def test_the_first_page_asks_for_an_upgrade_and_the_machinery_works(tree_of, mysql, tmp_path):
    address = f"127.0.0.1:{free_port()}"
    with Installation(tree_of(LAST_WITHOUT_NAMES), mysql, tmp_path) as site:
        prepare(site)
        TODAY.run(site.environ, "receiver", "migrate")
        with (
            TODAY.start(site.environ, "receiver", "work", "shop_app:app", "--page", address) as worker,
            httpx.Client(base_url=f"http://{address}", timeout=30) as client,
        ):

            def is_connected():
                assert worker.poll() is None, "the worker has ended"
                try:
                    return "<dd>connected" in client.get("/results").text
                except httpx.ConnectError:
                    return False

            wait_until(is_connected, "the page")
            first = client.get("/")
            assert (first.status_code, "upgrade" in first.text, 'href="machinery"' in first.text) == (200, True, True)
            assert 'href="results"' in client.get("/machinery").text
            worker.terminate()
            worker.communicate(timeout=60)

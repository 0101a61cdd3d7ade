"""Which forms our own servers accept. `--page` and `receiver dashboard` share this check."""

from contextlib import asynccontextmanager
from http import HTTPStatus

import httpx

from orbit.page.access import Access
from orbit.page.site import Site
from orbit.runtime.monitor import Address, Page
from receiver.dashboard.csrf import FormGuard
from receiver.dashboard.served import as_view

ACCESS = Access(Address("127.0.0.1", 0), "a password of some length", has_buttons=True)


@asynccontextmanager
async def server():
    """Yield a client that has logged in. Its page only has the token for a form."""

    async def show_token(request):
        return Page(HTTPStatus.OK, "text/plain", request.csrf[1].encode())

    async with (
        Site("receiver.dashboard", {"/change": as_view(show_token, ACCESS, {})}).served(ACCESS) as address,
        httpx.AsyncClient(base_url=f"http://{address}", auth=("alice", ACCESS.token), trust_env=False) as client,
    ):
        yield client


async def test_only_a_form_of_the_page_counts_in_any_process_behind_a_proxy():
    async with server() as first, server() as second:
        page = await first.get("/change")
        own_cookie = page.headers["Set-Cookie"].partition(";")[0]

        async def post(cookie=own_cookie, token=page.text, **more):
            headers = {"Cookie": cookie, "Host": "upstream", "Origin": "https://ops.test", **more}
            return (await second.post("/change", data={"csrf": token}, headers=headers)).status_code

        assert [await post(), await post(**{"Sec-Fetch-Site": "same-origin"})] == [200, 200]
        assert [await post(cookie=""), await post(token=""), await post(**{"Sec-Fetch-Site": "cross-site"})] == [
            403
        ] * 3
        # Over plain HTTP, a sibling subdomain can set the cookie, and the browser does not say who sends the form.
        assert await post(token=FormGuard(own_cookie).field[1]) == 403

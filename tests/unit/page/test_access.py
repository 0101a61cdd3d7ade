"""Who may see a page."""

from __future__ import annotations

from base64 import b64encode

import pytest

from orbit.page.access import Access, read_access, user_of
from orbit.runtime.monitor import Address, Request
from orbit.runtime.settings import SettingsError

pytestmark = pytest.mark.lowest

HERE = Address("127.0.0.1", 9480)
TOKEN = "correct horse battery"


def status(access: Access, **headers: str) -> int:
    refusal = access.refusal(Request("/", {}, headers))
    return 200 if refusal is None else refusal.status


@pytest.mark.parametrize("host", ["localhost:9480", "127.0.0.1:1", "localhost", "[::1]:9480", "LOCALHOST:9480"])
def test_without_a_token_it_is_for_this_machine(host: str) -> None:
    assert status(Access(HERE, None), host=host) == 200


@pytest.mark.parametrize(
    "host", ["evil.example", "evil.example:9480", "127.0.0.1.evil.example", "localhost, evil.example", "", "10.0.0.1"]
)
def test_a_web_site_that_takes_the_address_for_its_name_sees_nothing(host: str) -> None:
    assert status(Access(HERE, None), host=host) == 421
    assert status(Access(HERE, None)) == 421


def test_a_token_is_the_password_in_a_browser_and_the_bearer_token_of_a_program() -> None:
    access = Access(HERE, TOKEN)
    basic = b64encode(f"anybody:{TOKEN}".encode()).decode()
    for given in (f"Basic {basic}", f"basic {basic}", f"Bearer {TOKEN}"):
        assert status(access, authorization=given, host="ops.example") == 200
    wrong = b64encode(TOKEN.encode()).decode()
    for given in ("", "Basic", "Basic ?", f"Basic {wrong}", f"Basic {basic}x", "Bearer", f"Digest {TOKEN}", TOKEN):
        assert status(access, authorization=given, host="localhost") == 401
    assert TOKEN not in repr(access)


def test_the_name_beside_the_token_is_the_user() -> None:
    login = {"authorization": f"Basic {b64encode(f'Zoë:{TOKEN}'.encode()).decode()}"}
    assert (status(Access(HERE, TOKEN), **login), user_of(Request("/", {}, login))) == (200, "Zoë")


def test_other_machines_need_a_token_that_nobody_can_guess() -> None:
    everywhere = Address("0.0.0.0", 9480)
    assert read_access(HERE, {}, "PAGE_TOKEN") == Access(HERE, None)
    assert read_access(everywhere, {"PAGE_TOKEN": TOKEN}, "PAGE_TOKEN").token == TOKEN
    with pytest.raises(SettingsError, match=r"^PAGE_TOKEN: is not set, but other machines may reach 0\.0\.0\.0:9480"):
        read_access(everywhere, {}, "PAGE_TOKEN")
    with pytest.raises(SettingsError, match=r"^PAGE_TOKEN: must have at least 16 characters$"):
        read_access(HERE, {"PAGE_TOKEN": "short"}, "PAGE_TOKEN")

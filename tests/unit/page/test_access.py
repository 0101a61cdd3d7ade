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


def test_a_page_needs_a_token_that_nobody_can_guess() -> None:
    assert read_access(HERE, {"PAGE_TOKEN": TOKEN}, "PAGE_TOKEN") == Access(HERE, TOKEN)
    with pytest.raises(SettingsError, match=r"^PAGE_TOKEN: is not set"):
        read_access(HERE, {}, "PAGE_TOKEN")
    with pytest.raises(SettingsError, match=r"^PAGE_TOKEN: must have at least 16 characters$"):
        read_access(HERE, {"PAGE_TOKEN": "short"}, "PAGE_TOKEN")

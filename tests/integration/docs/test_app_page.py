"""The example of docs/reference/app.md, run as printed."""

import re

import pytest

from receiver import App
from receiver.testing import run_tasks
from tests.support.contract.pages import Page
from tests.support.receiver.notes_shop import Shop


async def test_credit_changes_one_wallet_and_fails_without_it(receiver):
    (example,) = re.findall(r"```python\n(.*?)```", Page("reference/app.md").text, re.DOTALL)
    shop, names = Shop(receiver), {"app": App()}
    exec(example, names)
    await shop.sql("CREATE TABLE wallets (id INT PRIMARY KEY, cents INT NOT NULL)")
    await shop.sql("INSERT INTO wallets VALUES (1, 0), (2, 0)")
    await shop.commit(*(names["credit"].statement({"wallet": wallet, "cents": 5}) for wallet in (1, 3)))
    with pytest.raises(LookupError):
        await run_tasks(names["app"], dsn=shop.dsn)
    assert await shop.sql("SELECT cents FROM wallets ORDER BY id") == [{"cents": 5}, {"cents": 0}]

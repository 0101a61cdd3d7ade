"""The examples of docs/reference/exactly-once.md, run as printed."""

import os
import subprocess
import sys

import pytest

from receiver import App
from receiver.testing import run_tasks
from tests.support.checkout import ROOT
from tests.support.contract.pages import Page
from tests.support.receiver.fixtures.notes_shop import Shop

PAGE = Page("reference/exactly-once.md")

PROGRAM = """
import os
from sqlalchemy import create_engine, text
from receiver.testing import run_tasks_sync
from shop import app, credit

dsn = os.environ["ORBIT_RECEIVER_DSN"]
engine = create_engine(dsn.replace("mysql:", "mysql+pymysql:"), isolation_level="AUTOCOMMIT")
with engine.connect() as connection:
    connection.execute(text("CREATE TABLE wallets (id INT PRIMARY KEY, cents INT) SELECT 7 AS id, 1 AS cents"))
    credit.delay(7, 1999)
    run_tasks_sync(app, dsn=dsn)
    print(connection.scalar(text("SELECT cents FROM wallets")))
"""


async def test_credit_changes_one_wallet_and_fails_without_it(receiver):
    (example,) = PAGE.blocks("With an app")
    shop, names = Shop(receiver), {"app": App()}
    exec(example, names)
    await shop.sql("CREATE TABLE wallets (id INT PRIMARY KEY, cents INT NOT NULL)")
    await shop.sql("INSERT INTO wallets VALUES (1, 0), (2, 0)")
    await shop.commit(*(names["credit"].statement({"wallet": wallet, "cents": 5}) for wallet in (1, 3)))
    with pytest.raises(LookupError):
        await run_tasks(names["app"], dsn=shop.dsn)
    assert await shop.sql("SELECT cents FROM wallets ORDER BY id") == [{"cents": 5}, {"cents": 0}]


@pytest.mark.long
def test_a_wallet_is_credited_and_gets_its_receipt(tmp_path, receiver):
    (example,) = PAGE.blocks("With Celery")
    (tmp_path / "shop.py").write_text(example)
    dsn = receiver.dsns.admin.render().partition("?")[0]
    environ = {"PATH": os.environ["PATH"], "PYTHONPATH": str(ROOT), "ORBIT_RECEIVER_DSN": dsn}
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM], cwd=tmp_path, env=environ, capture_output=True, text=True, check=False
    )
    assert (done.stdout, done.stderr) == ("receipt for 7\n2000\n", "")

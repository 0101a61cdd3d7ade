"""The program of docs/celery.md, in a process of its own."""

import os
import re
import subprocess
import sys

import pytest

from tests.support.checkout import ROOT
from tests.support.contract.pages import Page

pytestmark = pytest.mark.long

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


def test_a_wallet_is_credited_and_gets_its_receipt(tmp_path, receiver):
    blocks = re.findall(r"^```python\n(# shop.py.*?)^```$", Page("celery.md").text, re.DOTALL | re.MULTILINE)
    (tmp_path / "shop.py").write_text("".join(blocks))
    dsn = receiver.dsns.admin.render().partition("?")[0]
    environ = {"PATH": os.environ["PATH"], "PYTHONPATH": str(ROOT), "ORBIT_RECEIVER_DSN": dsn}
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM], cwd=tmp_path, env=environ, capture_output=True, text=True, check=False
    )
    assert (done.stdout, done.stderr) == ("receipt for 7\n2000\n", "")

"""The two guides, followed as printed: each block of Python goes into its file, and each command is run.

Only `pip install` is left out. The test of the README installs the wheel with the same extra.
"""

import re

import pytest

from tests.integration.docs.reader import Reader
from tests.support.contract.pages import Page

pytestmark = [pytest.mark.long, pytest.mark.timeout(600)]

WITHOUT_ORDER = {
    "django.md": "python manage.py shell -c 'from django.db import transaction; from shop.tasks import charge\n"
    'with transaction.atomic(): charge.submit(1, key="gone")\'',
    "sqlalchemy.md": "python -c 'from shop import Session, charge\n"
    'with Session.begin() as session: session.execute(charge.statement(1, key="gone"))\'',
}
"""Commands that submit a charge whose result finds no order."""


@pytest.mark.parametrize(("page", "table"), [("django.md", "shop_order"), ("sqlalchemy.md", "orders")])
def test_a_reader_gets_one_order_paid_and_repairs_another(runs, page, table):
    reader, orders = Reader(runs), f"SELECT * FROM {table}"
    success, failure, repair = re.split(r"## Test it|Here nothing was charged", Page(page).text)

    reader.follow(success)
    reader.sees(orders, "order-1\tPAID\t1999")

    reader.follow(failure)
    reader.sees(orders, "order-2\tNEEDS_REVIEW\t0")
    assert "the provider does not answer" in runs.stderr()

    reader.follow(repair)
    reader.sees("SELECT COUNT(*) FROM receiver_inbox", "3")
    reader.sees(orders, "order-2\tPAID\t500")
    assert reader.run("orbit task list --open") == ""
    reader.sees("SELECT COUNT(*) FROM orbit_tasks", "3")

    reader.run(WITHOUT_ORDER[page])
    reader.sees("SELECT reason FROM receiver_quarantine", "handler_failed")

"""Tasks with `once` that were written for a release leave each row once, or wait for an operator who can get on."""

import json

import pytest

from receiver.core.observe.causes import explain_cause
from tests.compat.embedded import EmbeddedShop
from tests.compat.releases import FIRST_WITH_MESSAGES, FIRST_WITH_ONCE, PROGRAMS, TODAY

ROWS = {
    "booking": ["booking: booked", "booking: failure"],
    "ignored": ["ignored: login", "ignored: report"],
    "returned": ["returned: paid"],
    "wallet": ["wallet: +100"],
}
STATES = "SELECT state, COUNT(*) FROM receiver_results GROUP BY state ORDER BY state"
REVIEWS = "SELECT labels ->> '$.id', task_id FROM orbit_tasks WHERE state = 'NEEDS_REVIEW'"


def working(shop, tree, queues="first,second", **variables):
    return shop.running(tree, "work", "-c", "1", "-Q", queues, "-l", "warning", **variables)


def retrying_shop(tree, mysql, folder, tasks, *, django=False):
    shop = EmbeddedShop(tree, mysql, folder, django=django)
    shop.environ["RECEIVER_HANDLER"] = "wallets:app"
    tree.run(shop.environ, PROGRAMS / "wallets.py", *tasks)
    with working(shop, tree, "first"):
        shop.wait_for(STATES, (("RETRY", len(tasks)),))
    shop.migrate(TODAY)
    return shop


def resolve(shop, task_id):
    shop.run(TODAY, "orbit", "task", "resolve", task_id, "--outcome", "succeeded", "--evidence", "the wallet has it")


def test_only_the_alternatives_need_an_operator(mysql, tmp_path):
    shop = retrying_shop(TODAY, mysql, tmp_path, ROWS, django=True)
    with working(shop, TODAY):
        shop.wait_for(STATES, (("FAILURE", 1), ("SUCCESS", 3)))
        ((name, task_id),) = shop.sql(REVIEWS)
        assert name == "wallet"
        cause = json.loads(shop.run(TODAY, "orbit", "task", "show", task_id, "--json"))["cause"]
        assert "add_to_wallet after open_wallet, both without key=" in cause
        assert "let the task call open_wallet first" in explain_cause(cause)
        resolve(shop, task_id)
        shop.wait_for(STATES, (("SUCCESS", 4),))
    assert shop.runs() == [row for rows in ROWS.values() for row in rows]


@pytest.mark.parametrize("release", [FIRST_WITH_MESSAGES], indirect=True)
def test_an_operator_finishes_what_a_release_has_left_in_doubt(release, mysql, tmp_path):
    """0.9.0 has not recorded how the attempt ended, so `record_failure` looks like `open_wallet`."""
    shop = retrying_shop(release, mysql, tmp_path, ROWS)
    with working(shop, TODAY):
        shop.wait_for(STATES, (("FAILURE", 2), ("SUCCESS", 2)))
    reviews = dict(shop.sql(REVIEWS))
    with working(shop, TODAY, SHOP_HAS_KEYS="1"):
        resolve(shop, reviews["wallet"])
        shop.run(TODAY, "orbit", "task", "retry", reviews["booking"])
        shop.wait_for(STATES, (("SUCCESS", 4),))
    assert shop.runs() == [row for rows in ROWS.values() for row in rows]


@pytest.mark.long
@pytest.mark.parametrize("release", [FIRST_WITH_ONCE], indirect=True)
def test_a_receipt_without_a_functions_name_keeps_its_meaning(release, mysql, tmp_path):
    tasks = ["ignored", "returned", "wallet"]
    shop = retrying_shop(release, mysql, tmp_path, tasks)
    with working(shop, TODAY):
        shop.wait_for(STATES, (("SUCCESS", 3),))
    assert shop.runs() == [row for name in tasks for row in ROWS[name]]

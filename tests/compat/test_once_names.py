"""Workers of two versions decide by each other's receipts of `once`, and a review's advice works.

An outcome is a task's last state, followed by its rows.
"""

from tests.compat.embedded import EmbeddedShop
from tests.compat.releases import PROGRAMS, TODAY

UNCHANGED = {"whole": "SUCCEEDED saved", "mixed": "SUCCEEDED booked booked saved"}
CHANGED = ("renamed", "key_added", "made_whole", "divided")
# A review is announced to Celery by a task with the same label.
TASKS = "SELECT labels ->> '$.id', task_id, state FROM orbit_tasks WHERE handler <> 'celery.announce' ORDER BY task_id"
RETRYING = "SELECT COUNT(*) FROM receiver_results WHERE state = 'RETRY'"
OPEN = "SELECT COUNT(*) FROM receiver_results WHERE state NOT IN ('SUCCESS', 'FAILURE')"


def begin(tree, mysql, folder, names):
    """Return a shop in which these tasks have committed, and wait for their retry."""
    shop = EmbeddedShop(tree, mysql, folder, django=False)
    shop.environ["RECEIVER_HANDLER"] = "renamed_functions:app"
    tree.run(shop.environ, PROGRAMS / "renamed_functions.py", *names)
    with shop.working(tree, "first"):
        shop.wait_for(RETRYING, ((len(names),),))
    shop.migrate(TODAY)
    return shop


def finish(shop, tree, deploy):
    with shop.working(tree, "second", SHOP_DEPLOY=deploy):
        shop.wait_for(OPEN, ((0,),))
    return outcomes(shop)


def retry_reviews(shop, deploy):
    reviews = [task_id for _, task_id, state in shop.sql(TASKS) if state == "NEEDS_REVIEW"]
    with shop.working(TODAY, "second", SHOP_DEPLOY=deploy):
        for task_id in reviews:
            shop.run(TODAY, "orbit", "task", "retry", task_id)
        shop.wait_for("SELECT COUNT(*) FROM receiver_results WHERE state <> 'SUCCESS'", ((0,),))
    return outcomes(shop)


def outcomes(shop):
    found = {name: state for name, _, state in shop.sql(TASKS)}
    for name, word in sorted(shop.sql("SELECT * FROM runs")):
        found[name] += f" {word}"
    return found


def test_todays_worker_understands_the_releases_receipts(release, mysql, tmp_path):
    shop = begin(release, mysql, tmp_path, [*UNCHANGED, *CHANGED])
    assert finish(shop, TODAY, "changed") == UNCHANGED | dict.fromkeys(CHANGED, "NEEDS_REVIEW saved")


def test_the_releases_worker_understands_todays_receipts(release, mysql, tmp_path):
    stopped = ("renamed", "key_added", "divided", "calls_another")
    shop = begin(TODAY, mysql, tmp_path, [*UNCHANGED, *stopped])
    assert finish(shop, release, "changed") == UNCHANGED | dict.fromkeys(stopped, "NEEDS_REVIEW saved")


def test_the_advice_of_a_review_leaves_each_row_once(mysql, tmp_path):
    """The deploy "advised" takes back the changes, and declares the separate work in each way that is advised."""
    changed = (*CHANGED, "key_removed")
    shop = begin(TODAY, mysql, tmp_path, [*changed, "calls_it_first", "decorates_it", "gives_a_key"])
    assert set(finish(shop, TODAY, "changed").values()) == {"NEEDS_REVIEW saved", "NEEDS_REVIEW reserved"}
    assert retry_reviews(shop, "advised") == dict.fromkeys(changed, "SUCCEEDED saved") | {
        "calls_it_first": "SUCCEEDED saved saved",
        "decorates_it": "SUCCEEDED booked reserved",
        "gives_a_key": "SUCCEEDED booked saved",
    }

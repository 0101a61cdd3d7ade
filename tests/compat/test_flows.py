"""The last release without our result backend and `after` meets their ends and blocked rows, and loses none."""

import json

import pytest

from tests.compat.embedded import EmbeddedShop
from tests.compat.releases import FIRST_EMBEDDED, PROGRAMS, TODAY
from tests.support.processes.waiting import wait_until

BACKEND = {"SHOP_RESULT_BACKEND": "receiver.celery:Backend"}
ALL_QUEUES = "celery,later,default,members"
ENDS = ("chain", "large", "routed", "fails", "retries", "credit", "chord")
"""The kinds of programs/flows_shop.py whose first task has an end that leads to a second one."""
BLOCKED = "SELECT * FROM receiver_outbox WHERE state = 'blocked' ORDER BY operation_key"
UNACKNOWLEDGED = "SELECT COUNT(*) FROM orbit_deliveries WHERE state <> 'ACKED'"

pytestmark = [pytest.mark.long, pytest.mark.parametrize("release", [FIRST_EMBEDDED], indirect=True)]


@pytest.fixture
def shop(release, mysql, tmp_path):
    """The release has installed it, and today's code has migrated it."""
    shop = EmbeddedShop(release, mysql, tmp_path, django=False)
    shop.environ["RECEIVER_HANDLER"] = "flows_shop:app"
    shop.migrate(TODAY)
    return shop


def do(shop, *steps):
    return json.loads(TODAY.run(shop.environ | BACKEND, PROGRAMS / "flows_shop.py", *steps))


def with_next(names):
    return sorted(name + end for name in names for end in ("", ", next"))


def leave_ends(shop, names):
    """Let today's worker run the first task of each kind, but store no result. Return Celery's ids."""
    ((subscription,),) = shop.sql("SELECT subscription_id FROM orbit_subscriptions")
    shop.run(TODAY, "orbit", "sub", "pause", subscription)
    ids = do(shop, *(f"{kind}:{name}" for kind, name in zip(ENDS, names, strict=True)))
    with shop.working(TODAY, ALL_QUEUES, **BACKEND):
        shop.wait_for(UNACKNOWLEDGED, ((len(ENDS),),))
    shop.run(TODAY, "orbit", "sub", "resume", subscription)
    return ids


@pytest.mark.parametrize("rollbacks", [1, 2])
def test_ends_wait_during_a_rollback_and_are_applied_once_after_the_next_upgrade(release, shop, rollbacks):
    do(shop, "plain:first")
    with shop.working(TODAY, ALL_QUEUES, **BACKEND):
        shop.wait_until_only(0)
        shop.wait_for(UNACKNOWLEDGED, ((0,),))
    expected = ["first"]
    for rollback in range(1, rollbacks + 1):
        names = [f"{kind} {rollback}" for kind in ENDS]
        ids = leave_ends(shop, names)
        before = shop.runs(), shop.sql("SELECT COUNT(*) FROM receiver_inbox"), shop.sql(BLOCKED)
        assert [name for name in before[0] if name.endswith(f"{rollback}, next")] == []

        with shop.working(release, ALL_QUEUES):
            refused = "SELECT COUNT(*) FROM receiver_quarantine WHERE detail LIKE 'NoRoute%'"
            shop.wait_for(refused, ((rollback * len(ENDS),),))
        assert (shop.runs(), shop.sql("SELECT COUNT(*) FROM receiver_inbox"), shop.sql(BLOCKED)) == before
        assert shop.sql(UNACKNOWLEDGED) == ((len(ENDS),),)

        with shop.working(TODAY, ALL_QUEUES, **BACKEND):
            shop.wait_until_only(0)
            shop.wait_for(UNACKNOWLEDGED, ((0,),))
        expected += with_next(names)
        assert shop.runs() == sorted(expected)
        states = do(shop, *(f"state:{one}" for one in ids.values()))
        assert [states[ids[name]] for name in names] == ["FAILURE" if kind == "fails" else "SUCCESS" for kind in ENDS]
    shop.run(TODAY, "receiver", "status")


def test_the_releases_relay_commands_and_retention_leave_blocked_rows_alone(release, shop):
    do(shop, "after:after", "chord:chord", "plain:removed")
    shop.sql("UPDATE receiver_outbox SET created_at = created_at - INTERVAL 90 DAY WHERE state = 'blocked'")
    shop.sql("UPDATE receiver_bodies SET written_at = written_at - INTERVAL 90 DAY")
    before = shop.sql(BLOCKED), shop.sql("SELECT sha256, part FROM receiver_bodies")
    assert (len(before[0]), bool(before[1])) == (2, True)

    with shop.working(release, "celery,default", RECEIVER_RETENTION="1s"):
        # The two members stay too, because their queues have no worker.
        shop.wait_for("SELECT COUNT(*) FROM receiver_outbox", ((4,),))
        for command in ("migrate", "status", "doctor", "outbox list", "outbox list --all", "outbox resubmit"):
            shop.run(release, "receiver", *command.split())
    assert (shop.sql(BLOCKED), shop.sql("SELECT sha256, part FROM receiver_bodies")) == before
    assert shop.runs() == ["removed"]

    with shop.working(TODAY, ALL_QUEUES, **BACKEND):
        shop.sql("UPDATE receiver_outbox SET created_at = UTC_TIMESTAMP(6) WHERE state = 'blocked'")
        shop.wait_until_only(0)
    assert shop.runs() == [*with_next(["after", "chord"]), "removed"]


def test_a_join_whose_members_the_release_has_stored_is_released_by_todays_check(release, shop):
    do(shop, "after:joined")
    with shop.working(TODAY, "default"):
        shop.wait_for("SELECT state FROM receiver_joins", (("waiting",),))
    do(shop, "after:unseen")
    with shop.working(release, "default,members"):
        shop.wait_until_only(2)
    assert (shop.runs(), len(shop.sql(BLOCKED))) == (["joined", "unseen"], 2)

    with shop.working(TODAY, "default"):
        shop.wait_until_only(0)
    assert shop.runs() == with_next(["joined", "unseen"])


def test_a_worker_with_our_backend_starts_only_once_the_releases_worker_is_gone(release, shop):
    def is_refused():
        """On a loaded machine, the release's answer can be too late for a start, which then answers the ping."""
        with TODAY.start(shop.environ | BACKEND, "receiver", "work", "-Q", "later", "-n", "today@shop") as worker:
            wait_until(lambda: worker.poll() is not None or answers("today@shop"), "an end or an answer", deadline_s=90)
            return worker.poll() == 1

    def answers(worker):
        ping = f"import flows_shop; print(flows_shop.app.control.ping(['{worker}'], timeout=3))"
        return "pong" in TODAY.run(shop.environ, "-c", ping)

    with shop.working(release, "celery"):
        wait_until(lambda: answers("release@shop"), "the release's worker", deadline_s=90)
        wait_until(is_refused, "a refusal", deadline_s=180)
        with shop.working(TODAY, "celery"):  # the first of two deploys keeps the earlier backend
            wait_until(lambda: answers("today@shop"), "today's worker", deadline_s=90)
    assert not is_refused()

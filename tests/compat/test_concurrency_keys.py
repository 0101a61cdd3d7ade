"""Workers and senders of both versions agree on each concurrency key, so no two of its tasks overlap in a deploy."""

import pytest

from tests.compat.embedded import EmbeddedShop
from tests.compat.releases import PROGRAMS, TODAY
from tests.compat.test_open_flows import UNFINISHED, UNSTORED, wait_for_none

PROGRAM = PROGRAMS / "keyed_shop.py"
KINDS = ("text", "int", "uuid", "digest", "int enum", "str enum", "call")
SENDERS = ("release", "today")
WAITING_FOR_A_HELD_KEY = (
    "SELECT COUNT(*) FROM orbit_tasks WHERE attempt_count = 0"
    " AND concurrency_key IN (SELECT concurrency_key FROM orbit_tasks WHERE state = 'RUNNING')"
)


@pytest.mark.long
@pytest.mark.parametrize("holder", ["release", "today"])
def test_a_key_that_one_version_holds_makes_the_other_wait(release, mysql, tmp_path, holder):
    holding, waiting = (release, TODAY) if holder == "release" else (TODAY, release)
    shop = EmbeddedShop(release, mysql, tmp_path, django=False)
    shop.environ["RECEIVER_HANDLER"] = "keyed_shop:app"

    def working(tree, queue):
        return shop.running(tree, "work", "--threads", "-c", "8", "-Q", queue, "-l", "warning")

    shop.migrate(TODAY)
    holding.run(shop.environ, PROGRAM, "hold")
    with working(holding, "first"), working(waiting, "second"):
        try:
            shop.wait_for("SELECT COUNT(*) FROM runs", ((len(KINDS),),))
            for name, tree in zip(SENDERS, (release, TODAY), strict=True):
                tree.run(shop.environ, PROGRAM, "wait", name)
            shop.wait_for("SELECT COUNT(*) FROM runs WHERE name LIKE 'without a key%'", ((len(SENDERS),),))
            assert shop.sql(WAITING_FOR_A_HELD_KEY) == ((len(KINDS) * len(SENDERS),),)
        finally:
            (tmp_path / "free").touch()
        wait_for_none(shop, UNFINISHED, UNSTORED)
    assert sorted(shop.sql("SELECT name, version FROM runs WHERE name NOT LIKE 'without a key%'")) == sorted(
        [(f"holds {kind}", holding.root.name) for kind in KINDS]
        + [(f"waits {kind}, {name}", waiting.root.name) for kind in KINDS for name in SENDERS]
    )

"""docs/inbox.md and the README's handler, run as printed. test_wheel.py runs the same `pip install`."""

import pytest

from receiver.testing import apply, make_event
from tests.support.checkout import ROOT
from tests.support.contract.pages import Page
from tests.support.database.admin import sql
from tests.support.processes.sandbox_shell import shell_of
from tests.support.processes.waiting import wait_until

PAGE = Page("inbox.md")
START, HANDLER, FOLLOW = PAGE.blocks("Ten minutes on a laptop")


def test_the_readme_has_the_steps_of_the_guide():
    readme = Page("../README.md")
    handler, _output = readme.blocks("The inbox")
    _diagram, commands = readme.blocks("Try it")
    assert (handler, commands) == (HANDLER, START + FOLLOW)


def test_the_compose_file_has_the_handler_of_the_guide():
    assert (ROOT / "deploy/trial/results.py").read_text().endswith(HANDLER)


@pytest.mark.medium
@pytest.mark.timeout(600)
def test_the_walk_through_updates_both_orders(runs):
    _pip, dev, *steps, select = (START + FOLLOW).replace(":9480", ":0").splitlines()
    fail, fix = PAGE.blocks("When the handler fails")
    (runs.folder / "here/results.py").write_text(HANDLER)

    with shell_of(dev, runs) as printed_by:
        for step in steps:
            printed_by(step)
        wait_until(lambda: "event applied" in runs.stderr(), "the result", deadline_s=120)
        assert printed_by(select)[1:] == ["order-1\tSUCCEEDED"]

        printed_by(fail)
        wait_until(lambda: "LookupError" in str(printed_by("receiver quarantine list")), "the failure", deadline_s=120)
        assert "LookupError" in str(printed_by("! receiver status 2>&1"))
        for step in fix.splitlines():
            printed_by(step)
        wait_until(lambda: "order-2\tSUCCEEDED" in printed_by(select), "the second result", deadline_s=120)


async def test_the_recipe_keeps_the_newest_version(receiver_dsns):
    [recipe] = PAGE.blocks("Results out of order")
    exec(recipe, names := {})
    dsn = receiver_dsns.admin
    await sql(dsn, "CREATE TABLE articles (id INT PRIMARY KEY, html TEXT, html_version INT)")
    await sql(dsn, "INSERT INTO articles VALUES (7, '', 0)")
    for version in ("2", "10", "9"):
        event = make_event(f"edit {version}", labels={"article": "7", "version": version})
        assert await apply(names["on_result"], event, dsn=dsn.render()) == "applied"
    assert await sql(dsn, "SELECT * FROM articles") == [(7, "edit 10", 10)]

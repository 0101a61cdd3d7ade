"""The reference lists of docs/reference/sdk.md are those of the code."""

import inspect
import re

import pytest

import orbit.sdk
from orbit.sdk.events.book import ConsumerCounts
from orbit.sdk.runner.counts import RunnerCounts
from orbit.sdk.runner.outcome import Code
from tests.support.checkout import ROOT

PAGE = (ROOT / "docs/reference/sdk.md").read_text()


def test_the_tree_has_every_public_error():
    named = set(re.findall(r"[├└]── (\w+)", PAGE))
    public = {name: getattr(orbit.sdk, name) for name in orbit.sdk.__all__}
    errors = {name for name, one in public.items() if inspect.isclass(one) and issubclass(one, orbit.sdk.OrbitError)}
    assert named == errors - {"OrbitError"}


def test_every_error_code_of_the_runner_is_named():
    assert {code.value for code in Code} <= set(re.findall(r"\w+", PAGE))


@pytest.mark.parametrize("counts", [ConsumerCounts, RunnerCounts])
def test_every_count_is_named(counts):
    assert set(counts.__dataclass_fields__) <= set(re.findall(r"\w+", PAGE))


def test_the_table_of_the_worker_connection_has_its_public_methods():
    section = PAGE.split("## The worker\n", 1)[1].split("\n## ", 1)[0]
    cells = [line.split("|")[1] for line in section.splitlines() if line.startswith("| `")]
    named = {name for cell in cells for name in re.findall(r"`(\w+)", cell) if name.islower()}
    public = {name for name, _ in inspect.getmembers(orbit.sdk.WorkerConnection) if not name.startswith("_")}
    assert named == public - {"dial"}

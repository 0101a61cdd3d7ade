"""docs/reference/sdk.md names every error code of the runner."""

import re

from orbit.sdk.runner.outcome import Code
from tests.support.checkout import ROOT

PAGE = (ROOT / "docs/reference/sdk.md").read_text()


def test_every_error_code_of_the_runner_is_named():
    assert {code.value for code in Code} <= set(re.findall(r"\w+", PAGE))

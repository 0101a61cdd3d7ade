"""The handlers that the pages show are those of the example shop."""

import re

import pytest

from tests.support.checkout import ROOT


@pytest.mark.parametrize("page", ["README.md", "README.zh.md", "docs/handlers.md"])
def test_the_handler_comes_from_the_shop(page):
    shop = (ROOT / "examples/shop/results.py").read_text().strip().split("\n\n\n")
    shown = re.search(r"^async def on_result.*?(?=\n```)", (ROOT / page).read_text(), re.DOTALL | re.MULTILINE)[0]
    assert set(shown.split("\n\n\n")) <= set(shop)

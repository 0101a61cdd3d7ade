"""README.zh.md has the commands and programs of README.md, which other tests run."""

from __future__ import annotations

import re

from tests.support.checkout import ROOT

ENGLISH, CHINESE = ((ROOT / name).read_text() for name in ("README.md", "README.zh.md"))


def test_the_commands_and_programs_are_the_same() -> None:
    def blocks(text: str) -> list[str]:
        return re.findall(r"^```\w*\n.*?^```$", text, re.DOTALL | re.MULTILINE)

    assert blocks(ENGLISH)
    assert blocks(CHINESE) == blocks(ENGLISH)

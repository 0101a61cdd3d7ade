"""Which changes break a promise: those to what a release's manual shows, unless today's changelog names them."""

import functools
import re

from tests.compat.releases import TODAY


def is_promised(release, *names):
    """`names` say together what has changed, such as a function and its parameter, or a command and its flag."""
    return _has_all(_manual(release), names) and not is_announced(*names)


def is_announced(*names):
    return any(_has_all(code, names) for code in _code_in_changes())


def _has_all(text, names):
    return all(re.search(rf"(?<![\w-]){re.escape(name)}(?![\w-]|\.\w)", text) for name in names)


@functools.cache
def _manual(release):
    root = release.root
    pages = [root / "README.md", root / "docs/openapi.json", *root.glob("docs/**/*.md"), *root.glob("examples/**/*.py")]
    return "\n".join(page.read_text() for page in pages)


@functools.cache
def _code_in_changes():
    """Return what is in backticks, for each line that the unreleased version has under "Removed" or "Upgrade to"."""
    unreleased = (TODAY.root / "CHANGELOG.md").read_text().partition("(unreleased)\n")[2].partition("\n## ")[0]
    sections = [section for section in unreleased.split("\n### ") if section.startswith(("Removed", "Upgrade to"))]
    return [" ".join(re.findall(r"`([^`]+)`", line)) for section in sections for line in section.splitlines()]

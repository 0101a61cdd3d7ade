"""Adapt the repository's Markdown, which is written for GitHub, to MkDocs."""

import posixpath
import re
from pathlib import Path

INDEX = "docs/README.md"
_LINK = re.compile(r"\[([^\]]*)\]\(([^)\s#:]+)(?:#[^)]*)?\)")
_LIST_MARKER = re.compile(r"(?:-|\d+\.) ")


def _links(page: str, text: str) -> list[tuple[str, str]]:
    """Return the title of each local link, and its path from the repository's root."""
    prose = re.sub(r"^ *```.*?```$", "", text, flags=re.DOTALL | re.MULTILINE)
    folder = posixpath.dirname(page)
    return [(title, posixpath.normpath(posixpath.join(folder, target))) for title, target in _LINK.findall(prose)]


def linked_files(root: Path) -> list[str]:
    """Return every file that a reader can reach from the index. MkDocs reports the links that are broken."""
    found: set[str] = set()
    pending = [INDEX]
    while pending:
        path = pending.pop()
        if path not in found and (root / path).is_file():
            found.add(path)
            if path.endswith(".md"):
                pending += [target for _, target in _links(path, (root / path).read_text("utf-8"))]
    return sorted(found)


def navigation(index: str) -> list[dict[str, list[dict[str, str]]]]:
    """Return a section for each heading of the index, with the pages that are linked below it."""
    sections = []
    for section in index.split("\n## ")[1:]:
        heading, _, text = section.partition("\n")
        sections.append({heading: [{title: path} for title, path in _links(INDEX, text)]})
    return sections


def unescape_pipes(text: str) -> str:
    """Remove the backslash that GitHub needs before a pipe in a table's code span. Python-Markdown would print it."""
    return re.sub(r"`[^`\n]+`", lambda code: code[0].replace(r"\|", "|"), text)


def indent_lists(text: str) -> str:
    """Indent the contents of list items by four spaces. With fewer, Python-Markdown would end the list there."""
    lines: list[str] = []
    padding = ""
    in_code = False
    for line in text.split("\n"):
        if line.startswith("```"):
            in_code = not in_code
        if line and not line.startswith(" "):
            marker = None if in_code else _LIST_MARKER.match(line)
            if marker and padding and lines[-1]:
                lines.append("")  # otherwise, an item becomes part of the previous item's second paragraph
            padding = " " * (4 - marker.end()) if marker else ""
        lines.append(padding + line if line.startswith(" ") else line)
    return "\n".join(lines)

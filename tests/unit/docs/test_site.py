"""The parts of `make docs` that need no MkDocs."""

import re

from docs.site import commands, pages, schemas
from tests.support.checkout import ROOT


def test_the_navigation_has_each_page_once():
    sections = pages.navigation((ROOT / pages.INDEX).read_text())
    entries = [entry for section in sections for entries in section.values() for entry in entries]
    listed = [path for entry in entries for path in entry.values() if path.startswith("docs/")]
    assert sorted([*listed, pages.INDEX]) == sorted(str(page.relative_to(ROOT)) for page in ROOT.glob("docs/**/*.md"))


def test_only_linked_files_are_published():
    published = set(pages.linked_files(ROOT))
    assert {"README.zh.md", "deploy/receiver.service", "docs/images/dashboard.png"} <= published
    assert "docs/site/hooks.py" not in published


def test_code_stays_inside_its_list_item_and_other_code_is_unchanged():
    code = "```yaml\n- name: a\n  image: b\n```"
    written = f"1. Run:\n\n   ```sh\n   ls\n   ```\n2. Done.\n\n{code}"
    assert pages.indent_lists(written) == f"1. Run:\n\n    ```sh\n    ls\n    ```\n\n2. Done.\n\n{code}"


def test_the_command_reference_has_nested_and_lazily_loaded_commands():
    sections = dict(re.findall(r"^#+ ([^\n]+)\n\n```text\n(.*?)```", commands.render(), re.DOTALL | re.MULTILINE))
    assert "--include-discarded" in sections["receiver quarantine retry"]
    assert "--lanes" in sections["orbit serve"]


def test_the_message_reference_has_nested_constant_and_forbidden_fields():
    page = schemas.render("worker.schema.json")
    assert "| `description.queue_names[].capabilities` | array of [capability](#capability) | yes |" in page
    assert '| `type` | `"task.start"` | yes |' in page
    assert "| `reply_to` | not allowed |  |" in page

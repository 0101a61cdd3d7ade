"""The hooks that MkDocs calls. The site has the repository's layout, so that links work in both without rewriting."""

from collections.abc import Callable
from functools import partial
from pathlib import Path

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files
from mkdocs.structure.pages import Page

from docs.site import operations, pages, schemas, tables

ROOT = Path(__file__).parents[2]
GENERATED: dict[str, Callable[[], str]] = {
    "docs/reference/http-operations.md": operations.render,
    "docs/reference/messages-worker.md": partial(schemas.render, "worker.schema.json"),
    "docs/reference/messages-events.md": partial(schemas.render, "events.schema.json"),
}
"""The pages that only the site fills. `lists` has those that are committed."""

LONG_LISTS = {
    *GENERATED,
    *(f"docs/reference/{name}.md" for name in ("api", "api-sdk", "cli", "log-events", "metrics-list")),
}


def on_config(config: MkDocsConfig) -> None:
    """Take the navigation from the manual's index."""
    config.nav = [*pages.navigation((ROOT / pages.INDEX).read_text("utf-8")), {"All pages": pages.INDEX}]


def on_files(files: Files, config: MkDocsConfig) -> Files:
    """Publish the theme and whatever the manual links to, including files outside docs/."""
    theme = [file for file in files if file.src_dir != config.docs_dir]
    paths = [*pages.linked_files(ROOT), "docs/site/style.css"]
    return Files([*theme, *(File(path, str(ROOT), config.site_dir, config.use_directory_urls) for path in paths)])


def on_page_markdown(markdown: str, page: Page, **_: object) -> str:
    """Append a generated reference to its introduction, or adapt a written page."""
    if page.file.src_uri in LONG_LISTS:
        page.meta["search"] = {"boost": 0.01}  # so that hundreds of short entries do not bury the guides
    if render := GENERATED.get(page.file.src_uri):
        return f"{markdown}\n\n{render()}"
    if page.file.src_uri == tables.PAGE:
        markdown = tables.complete(markdown)
    return pages.indent_lists(pages.unescape_pipes(markdown))

"""`python -m docs.site`: rewrite the generated lists in the manual's pages."""

from docs.site import lists

for page, text in lists.outdated().items():
    page.write_text(text, "utf-8")

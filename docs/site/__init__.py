"""Generates the manual's lists, and builds its website; see mkdocs.yml. Only `hooks` needs MkDocs."""

"""Builds the manual as a website; see mkdocs.yml. Only `hooks` needs MkDocs."""

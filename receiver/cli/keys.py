"""The command `make-key`. It reads no settings, because those may not load until they have a key."""

from __future__ import annotations

import secrets
from base64 import urlsafe_b64encode

import click


@click.command()
def make_key() -> None:
    """Print a new key for RECEIVER_ENCRYPTION_KEYS.

    Keep it with your other secrets, and not in the database or its backups. Without it, nobody can read or run the
    tasks that it has encrypted.
    """
    click.echo(urlsafe_b64encode(secrets.token_bytes(32)).decode())

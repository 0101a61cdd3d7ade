"""Suggested commands reach a program as they were meant."""

from __future__ import annotations

import subprocess

import click
import pytest

from orbit.terminal.shell import option


@click.command()
@click.option("--key")
def command(key: str) -> str:
    return key


@pytest.mark.parametrize(
    "key", ["order-17", "order$17;echo hi", "it's", '`id`"\\', "-x", "--help", "--", "=a", "~", "*"]
)
def test_a_value_passes_a_shell_and_the_parser(key):
    line = f"printf '%s\\n' {option('--key', key)}"
    words = subprocess.run(["sh", "-c", line], capture_output=True, text=True, check=True).stdout.splitlines()
    assert command.main(words, standalone_mode=False) == key

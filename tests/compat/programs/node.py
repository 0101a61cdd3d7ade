"""Run a node of the version in the current folder until stdin ends, and print its URL."""

import os
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

import orbit
from orbit.sandbox.node import Node

assert Path(orbit.__file__).resolve().parents[1] == Path.cwd()
with TemporaryDirectory() as folder:
    node = Node(os.environ, Path(folder), log_to_stderr=True)
    try:
        print(node.url, flush=True)
        sys.stdin.read()
    finally:
        node.stop()

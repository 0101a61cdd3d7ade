"""Several event loops in one thread, under gevent."""

import subprocess
import sys

from tests.support.checkout import ROOT

TWO_LOOPS = """
from gevent import monkey, spawn
monkey.patch_all()
import asyncio, threading
from orbit.sdk.greenlets import separate_loops

second_runs, first_is_open = threading.Event(), threading.Event()

async def numbers():
    yield 1
    yield 2

async def first():
    second_runs.wait()
    generator = numbers()
    print(await anext(generator))
    first_is_open.set()
    other.join()
    print(await anext(generator, "closed"))

async def second():
    second_runs.set()
    first_is_open.wait()

separate_loops()
one, other = spawn(asyncio.run, first()), spawn(asyncio.run, second())
one.get()
"""


def test_the_end_of_one_loop_closes_no_generator_of_another():
    command = [sys.executable, "-c", TWO_LOOPS]
    ended = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False, timeout=60)
    assert ended.stdout.split() == ["1", "2"], ended.stderr

"""The part of `orbit-sandbox run` that supervises a command, without MySQL and Orbit, whose start takes seconds."""

import sys

_PROGRAM = """
import sys, types
from orbit.sandbox.supervise import Signals, run_command
signals = Signals()
signals.install()
signals.running()
sys.exit(run_command(sys.argv[1:], types.SimpleNamespace(environ=dict), signals))
"""
SUPERVISOR = (sys.executable, "-c", _PROGRAM)
"""The words of the command follow these."""

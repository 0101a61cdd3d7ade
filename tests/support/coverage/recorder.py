"""Records which lines of the product run, in every Python process of one environment.

coverage.py saves its data when a process ends, but these tests end many processes with SIGKILL, and start them with an
environment of their own. So a .pth file imports this module at each start of Python, and it marks each line at once, as
one byte of a file that all processes map into memory. A line is only reported the first time that it runs, which keeps
the tests' timing nearly unchanged. This needs Python 3.13. The file is copied into the environment, so it cannot
import any code of the tests.
"""

import marshal
import mmap
import sys
from pathlib import Path

TOOL = sys.monitoring.COVERAGE_ID
FOLDER = Path(sys.prefix, "recording")

offsets = marshal.loads((FOLDER / "offsets").read_bytes())
"""Where each source file's bytes begin."""
with (FOLDER / "lines").open("r+b") as file:
    lines = mmap.mmap(file.fileno(), 0, trackfd=False)  # some tests count a process's open files


def on_function_start(code, _offset):
    if code.co_filename in offsets:
        sys.monitoring.set_local_events(TOOL, code, sys.monitoring.events.LINE)
    return sys.monitoring.DISABLE


def on_line(code, number):
    lines[offsets[code.co_filename] + number] = 1
    return sys.monitoring.DISABLE


sys.monitoring.use_tool_id(TOOL, "recorder")
sys.monitoring.register_callback(TOOL, sys.monitoring.events.PY_START, on_function_start)
sys.monitoring.register_callback(TOOL, sys.monitoring.events.LINE, on_line)
sys.monitoring.set_events(TOOL, sys.monitoring.events.PY_START)

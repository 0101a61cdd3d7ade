"""Python runs this when it starts. If the product has started it as an embedded node, a fork does the node's work.

The fork has this process's arguments, variables and descriptors, and has already imported the server, which takes more
than a second. This process only waits for it.
"""

import os
import signal
import sys
from importlib.util import find_spec
from pathlib import Path


def leave_the_work_to_a_fork():
    from fork_requests import ask_for_fork  # other programs do not need it

    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.SIG_IGN)  # as a node does
    # The listing has also had a descriptor, which is closed by now.
    descriptors = {int(path.name): int(path.name) for path in Path("/dev/fd").iterdir() if path.exists()}
    address = os.environ["COMPAT_NODE_FORKS"]
    reports = ask_for_fork(address, sys.orig_argv[1:], dict(os.environ), Path.cwd(), descriptors)
    for descriptor in descriptors:
        os.close(descriptor)
    _pid, code = map(int, reports.read().split())
    os._exit(code)


def start_node():
    version = find_spec("orbit").origin
    if "SHOP_NODE" in os.environ:
        Path(os.environ["SHOP_NODE"]).write_text(version)
    # With any other version, the node starts as usual. So the fork never hides which code a node would get.
    if version == f"{os.environ['COMPAT_NODE_ROOT']}/orbit/__init__.py":
        leave_the_work_to_a_fork()


if "orbit.server.run.embedded" in sys.orig_argv:
    start_node()

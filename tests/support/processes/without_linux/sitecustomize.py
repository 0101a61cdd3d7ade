"""With this folder on PYTHONPATH, Python lacks what it lacks on macOS. The kernel below is still Linux."""

import errno
import fcntl
import os
import select
import signal
import socket
import sys
import sysconfig
import time
from pathlib import Path
from typing import Any

PREFIXES = {
    fcntl: "F_SETPIPE_SZ F_GETPIPE_SZ",
    os: "pidfd_ waitid pipe2 posix_fa fdatasync sched_getaffinity sched_setaffinity eventfd memfd_ O_TMPFILE O_PATH",
    select: "epoll",
    signal: "SIGRT pidfd_ sigtimedwait sigwaitinfo",
    socket: "TCP_USER_TIMEOUT TCP_KEEPIDLE TCP_NOTSENT_LOWAT TCP_CORK TCP_QUICKACK SOCK_CLOEXEC SOCK_NONBLOCK",
    time: "CLOCK_BOOTTIME",
}


def missed(feature: str) -> None:
    with Path(os.environ.get("MISSED_FEATURES", os.devnull)).open("a") as file:
        file.write(f"{feature}\n")


def refuse(event: str, arguments: tuple[Any, ...]) -> None:
    if event == "ctypes.dlsym" and arguments[1] == "prctl":
        missed("prctl")
        raise AttributeError("prctl")
    if event in {"open", "os.listdir", "os.scandir"} and f"{arguments[0]}/".startswith("/proc/"):
        missed("/proc")
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), str(arguments[0]))
    if event == "subprocess.Popen" and arguments[1][1:3] == ["-I", "-S"]:
        del arguments[1][1:3]  # with these options, the child would not load this file


for module, prefixes in PREFIXES.items():
    for name in dir(module):
        if name.startswith(tuple(prefixes.split())):
            delattr(module, name)
sysconfig.get_config_vars()  # their file is found by the platform's real name
sys.platform = "posix"  # with "darwin", the standard library would import modules that are not here
sys.addaudithook(refuse)

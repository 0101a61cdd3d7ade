"""The process of a command: its standard streams, its signals, its event loop and its end.

lifetime           how the process begins and ends
loop               runs the main coroutine, and ends the tasks beside it
streams            handles closed standard streams, and a slow reader of stderr
native             real threads, also under gevent
pairs              socket pairs that no fork keeps open
systemd, journal   notify systemd, and give lines a level in its journal
"""

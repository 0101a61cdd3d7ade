"""Child processes for sync handlers, so that one that hangs, crashes or computes cannot disturb the others.

    worker ──forks once──▶ fork server ──forks──▶ a child for each slot, which leads its own process group

The fork server is a copy of the worker from before its first task. So a child starts within milliseconds, shares the
imported code's memory, and has the worker's code even after a deploy has changed the files. The server also does the
killing, by times in shared memory. So no child outlives its lease, even if the worker is frozen or killed.

children           the worker's side: gives the children jobs, and replaces them
server             the fork server
child              a child, which runs one handler after the other
messages           what these three exchange
limits             time limits that a handler sets for itself
ends               what a child's exit says about its handler (no I/O)
family             finds and kills what a child has started
inherited, loops   mend what a fork cannot use as it is: connections, logging and event loops
"""

"""Remove what is too old. Nothing here runs by itself; a person starts it with a command.

prune                       remove the results of old events, or the rows of old tasks
removal                     no I/O: which of these rows can go together
horizon                     ask Orbit what it can still deliver
"""

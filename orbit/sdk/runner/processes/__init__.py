"""Child processes for sync handlers, so that one that hangs, crashes or computes cannot disturb the others.

    worker ──forks once──▶ fork server ──forks──▶ a child for each slot, which leads its own process group

The fork server is a copy of the worker from before its first task. So a child starts within milliseconds, shares the
imported code's memory, and has the worker's code even after a deploy has changed the files. The server also does the
killing, by times in shared memory. So no child outlives its lease, even if the worker is frozen or killed.

`children` is the worker's side, `server` and `child` are the two other processes, and `messages` is what they exchange.
`limits` lets a handler set times of its own. `inherited` and `loops` mend what a fork cannot use as it is.
"""

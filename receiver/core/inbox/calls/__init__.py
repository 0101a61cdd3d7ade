"""The calls of the user's handler within one transaction of the inbox: when each may run, and for how long.

run           makes the calls, and enforces their time limit
turn          waits for a transaction's place in the line, and then for the locks that fence off other processes
profile       no I/O: what the calls for a type have done, which says whether they can share a transaction
clock         the clock of the calls, which stands still while they wait for their turn
abandoned     kills the session of a call that was cancelled, or whose receiver has died
left_rows     no I/O: holds the results whose calls have written rows that no rollback undoes
witness       finds out for the calls' callbacks whether an unconfirmed COMMIT has succeeded
rescheduled   no I/O: the error of a transaction that is repeated although nothing has failed
"""

"""`once`: the inbox's rule in a task's own transaction. A plain INSERT comes first, and error 1062 shows a duplicate.

decorator     `once` itself, which decides whether a call needs a receipt
call          one call with a receipt: skip it, commit it, or repeat it
transaction   the transaction on Django's connection
finished      a run's copy of the receipts that earlier attempts have left
runs          to which history the receipts of the running task belong
values        no I/O: how keys and return values are stored
"""

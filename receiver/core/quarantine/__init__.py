"""The quarantine, which is the receiver's dead-letter table.

It keeps the events that the receiver has refused, so that an operator can inspect them, fix the cause and retry them.
An event is *refused* if it is invalid, conflicts with a stored one, or makes the handler fail.

refusal         what is kept about a refused event (no I/O)
failure         the message, traceback and stack of a handler's exception
rows            adds, lists, reads and discards entries, and records requests for a retry
keeper          writes refused events in the background of a running receiver
selection       which failed results a value of `--cause` selects (no I/O)
retry           applies quarantined events again, as if they had just arrived

Nothing here decides whether a delivery is acknowledged. A refused event stays refused, whether or not it could be
written to the quarantine.
"""

"""Orbit's server: HTTP and WebSocket interfaces, the rules for tasks and deliveries, and their storage in MySQL.

run/        processes and commands: nodes, sweeper, administration
web/        HTTP routes and WebSockets, with their answers and errors
services/   the operations, each in one transaction
records/    the tables, their SQL, and the ledger, which alone writes tasks, events and deliveries
decide/     the rules, as functions without I/O

Each package may import those below it in this list. Nothing here imports the SDK or the receiver.

The parts of a node share these modules:

platform    its database, notifications and limits
wake        notifications between the tasks of one process
poller      notices changes by other nodes, and work that has become due
handoff     hands a new task or delivery to a waiting session
reads       one statement for reads that several callers need at the same time
offload     processes large documents in a thread
tally       what the node has done so far
"""

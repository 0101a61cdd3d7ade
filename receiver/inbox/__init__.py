"""The inbox and the view: store an event in both tables, in one transaction.

queue                       forms groups of events, and repeats their transactions
decision                    no I/O: what becomes of an event after a try
health                      whether the database works, and which COMMITs got no answer
store, calls                the transaction, and the calls of the handler in it
outcome, record             no I/O: the possible outcomes, and the rows of an event
attempts                    for a function with its own rules for retries: its attempt, and its answers
cause                       no I/O: the format in which Orbit keeps why an event has failed
schema, statements          all tables of the receiver, and the SQL of the transaction
event_sql, view_sql         all other SQL of the inbox and of the views
access                      helpers for SQL: read rows, page through them, and try again
queries                     read-only queries for commands and the page
logins                      which DSN gets its user and password from Django's backend
state                       the receiver's notes in `receiver_state`
beat                        who runs Celery's scheduler, and its entries
body                        no I/O: the text of a stored event, whole or pruned
retention                   no I/O: how long tasks are kept, and how a person writes that
names                       no I/O: the receiver's default name, and the variable of its DSN
outbox_errors               no I/O: what MySQL's errors mean for the INSERT into the outbox

Nothing here knows the SDK.
"""

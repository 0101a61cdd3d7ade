"""Stores each result event from Orbit exactly once in the application's database.

One transaction writes the inbox and the views for a batch of events, and calls the user's handler. That is one *try*
for each of these events, and an attempt of a delivery can have several. An event is *in doubt* once a COMMIT for it got
no answer. Its *type* is the name of its task, which is in the field `event.handler`.

store             the transaction, and what a duplicate key (error 1062) means in it
unchecked         a store for events that are made up
statements        its SQL
calls/            the calls of the handler in it
queue             starts the transactions, and repeats them, also after an unconfirmed COMMIT
entry             no I/O: an event in the queue
pending           no I/O: which of the waiting events form the next batch, so that they keep their order
line              no I/O: the order in which calls take effect
waiting           no I/O: the events that wait in one order
batch             no I/O: the events of one transaction
aside             no I/O: when events step aside, and how much time they get then
lag               no I/O: how long events wait, and for which type of task
lookups           which events are discarded or stored, and need no call
sizing            no I/O: how many events share a transaction
capacity          no I/O: how many deliveries the receiver holds
decision          no I/O: what becomes of an event after a try
failures          what a failed transaction means for each event, and its log lines
health            whether the database works, and which COMMITs got no answer
clock             which of the two clocks is for what
outcome, record   no I/O: the possible outcomes, and the rows of an event
retries           no I/O: which results a manual retry has outdated
attempts          for a function with its own rules for retries: its attempt, and how it retries or gives up
cause             no I/O: the format in which Orbit keeps why an event has failed

Nothing here imports Orbit's SDK.
"""
